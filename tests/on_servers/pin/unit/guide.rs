// The code of the transactions guide.

use lockattr::{Held, distributed_lock};
use sqlx::{PgPool, PgTransaction, query};

#[distributed_lock(key = "account:{id}", wait = 5, release = unit, held = held)]
async fn add(tx: &mut PgTransaction<'_>, id: i64, cents: i64) -> anyhow::Result<Held> {
    let update = query("update account set cents = cents + $1 where id = $2");
    update.bind(cents).bind(id).execute(&mut **tx).await?;
    Ok(held.clone())
}

async fn transfer(pool: &PgPool, from: i64, to: i64) -> anyhow::Result<()> {
    let mut changes = [(from, -250), (to, 250)];
    // Without a fixed order, opposite transfers would wait for each other.
    changes.sort_unstable();
    lockattr::unit(async {
        let mut tx = pool.begin().await?;
        let mut locks = Vec::new();
        for (id, cents) in changes {
            locks.push(add(&mut tx, id, cents).await?);
        }
        for held in locks {
            held.pin(&mut tx).await?;
        }
        Ok(tx.commit().await?)
    })
    .await?
}
