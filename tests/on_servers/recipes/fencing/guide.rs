// The code of the fencing guide.

use sqlx::{PgPool, query, query_scalar};

#[lockattr::distributed_lock(key = "account:{id}", wait = 5, held = held)]
async fn deposit(pool: &PgPool, id: i64, cents: i64) -> anyhow::Result<()> {
    let token = held.token().as_i64();
    let read = query_scalar("update account set fence = $1 where id = $2 and fence <= $1 returning cents");
    let balance: i64 = read.bind(token).bind(id).fetch_one(pool).await?;

    let write = query("update account set cents = $1, fence = $2 where id = $3 and fence <= $2");
    let written = write.bind(balance + cents).bind(token).bind(id).execute(pool).await?;
    anyhow::ensure!(written.rows_affected() == 1, "stale fencing token");
    Ok(())
}
