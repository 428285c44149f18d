//! Chooses the ACL of new znodes. ZooKeeper does not make a znode inherit its parent's ACL.

use zookeeper_client::{Acl, Acls, Client, CreateMode, Error, Permission};

use crate::store::backend::zookeeper::codec::PathCodec;

/// Returns the ACL for new records and markers, and creates missing parent znodes.
///
/// If the records' parent znode already has a usable ACL, that one is copied. All clients thus use the ACL of the
/// first, so none locks another out, and an administrator can add a user or a password to it.
pub(super) async fn choose_acl_and_create_parents(
    client: Client,
    codec: &PathCodec,
) -> Result<Vec<Acl>, Error> {
    match read_acl_if_inheritable(&client, &codec.records_path()).await {
        Ok(Some(acl)) => return Ok(acl),
        Ok(None) => {}
        Err(Error::NoNode) => create_ancestors(&client, codec.root()).await?,
        Err(error) => return Err(error),
    }
    match client.mkdir(&codec.markers_path(), &CreateMode::Persistent.with_acls(Acls::creator_all())).await {
        // ZooKeeper rejects a creator-only ACL if the client is anonymous, so allow everyone.
        Err(Error::InvalidAcl) => Ok(Acls::anyone_all().to_vec()),
        created => created.map(|()| Acls::creator_all().to_vec()),
    }
}

/// The ACL of `path`, if it is readable and gives full access to everyone who may create a child.
async fn read_acl_if_inheritable(client: &Client, path: &str) -> Result<Option<Vec<Acl>>, Error> {
    let (acl, _) = match client.get_acl(path).await {
        Err(Error::NoAuth) => return Ok(None),
        response => response?,
    };
    let mut permissions = acl.iter().map(Acl::permission);
    let is_usable = permissions.all(|granted| granted == Permission::ALL || !granted.has(Permission::CREATE));
    Ok(is_usable.then_some(acl))
}

/// Creates the missing ancestors of `root`, with the ACL of the nearest existing one, if that ACL is inheritable. They
/// are not made private, because other applications may need them too.
async fn create_ancestors(client: &Client, root: &str) -> Result<(), Error> {
    let ancestors: Vec<_> = root.rmatch_indices('/').map(|(end, _)| &root[..end.max(1)]).collect();
    for (missing, ancestor) in ancestors.iter().enumerate() {
        match read_acl_if_inheritable(client, ancestor).await {
            Err(Error::NoNode) => {}
            Ok(Some(acl)) if missing > 0 => {
                return client.mkdir(ancestors[0], &CreateMode::Persistent.with_acls(Acls::new(&acl))).await;
            }
            response => return response.map(drop),
        }
    }
    Ok(())
}
