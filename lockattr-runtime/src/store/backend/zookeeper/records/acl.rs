//! Chooses the ACL of new nodes. ZooKeeper itself has no inheritance.

use zookeeper_client::{Acl, Acls, Client, CreateMode, Error, Permission};

use crate::store::backend::zookeeper::codec::Codec;

/// Returns the ACL for records and markers. The first client's is copied by all later ones, so that none shuts out
/// another, and so that an administrator can add a user or a password.
pub(super) async fn choose(client: Client, codec: &Codec) -> Result<Vec<Acl>, Error> {
    match inheritable(&client, &codec.records_path()).await {
        Ok(Some(acl)) => return Ok(acl),
        Ok(None) => {}
        Err(Error::NoNode) => create_parents(&client, codec.root()).await?,
        Err(error) => return Err(error),
    }
    match client.mkdir(&codec.markers_path(), &CreateMode::Persistent.with_acls(Acls::creator_all())).await {
        // The client is anonymous.
        Err(Error::InvalidAcl) => Ok(Acls::anyone_all().to_vec()),
        created => created.map(|()| Acls::creator_all().to_vec()),
    }
}

/// The ACL of `path`, if it is readable and gives full access to everyone who may create a child.
async fn inheritable(client: &Client, path: &str) -> Result<Option<Vec<Acl>>, Error> {
    let (acl, _) = match client.get_acl(path).await {
        Err(Error::NoAuth) => return Ok(None),
        response => response?,
    };
    let mut permissions = acl.iter().map(Acl::permission);
    let is_usable = permissions.all(|granted| granted == Permission::ALL || !granted.has(Permission::CREATE));
    Ok(is_usable.then_some(acl))
}

/// Other applications may need the root's parents, so missing ones get the ACL of the nearest ancestor.
async fn create_parents(client: &Client, root: &str) -> Result<(), Error> {
    let ancestors: Vec<_> = root.rmatch_indices('/').map(|(end, _)| &root[..end.max(1)]).collect();
    for (missing, ancestor) in ancestors.iter().enumerate() {
        match inheritable(client, ancestor).await {
            Err(Error::NoNode) => {}
            Ok(Some(acl)) if missing > 0 => {
                return client.mkdir(ancestors[0], &CreateMode::Persistent.with_acls(Acls::new(&acl))).await;
            }
            response => return response.map(drop),
        }
    }
    Ok(())
}
