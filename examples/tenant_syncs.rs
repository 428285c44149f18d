//! A worker that syncs each tenant on its own schedule, which is a row in PostgreSQL and may change at any time. At most
//! three syncs run in the whole cluster.
//!
//! Run it in several terminals, with `DATABASE_URL`, `LOCKS_URL` and a different `ADDRESS` for each. Then add a tenant, as
//! with `insert into tenant values (7, '@every 20s', 1500)`, or sync one now with `curl -X POST ADDRESS/sync/7`.

use std::collections::HashSet;
use std::collections::hash_map::{Entry, HashMap};
use std::future::IntoFuture;
use std::time::{Duration, UNIX_EPOCH};
use std::{env, process};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use lockattr::{LockBuilder, LockError, Locker, Schedule, ScheduledRun, distributed_lock, key};
use sqlx::{PgPool, query, query_as, query_scalar};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

#[derive(Clone)]
struct App {
    pool: PgPool,
    locker: Locker,
}

fn sync_job(locker: &Locker, tenant: i32) -> LockBuilder {
    let job = locker.lock(key!("sync:{tenant}")).label("sync").limit("syncs", 3);
    job.rerun_failed(true).max_hold(Duration::from_mins(15))
}

/// lockattr keeps only the latest run, so this records a history in the application's own table.
async fn sync(pool: &PgPool, tenant: i32, trigger: &str, run: ScheduledRun) -> anyhow::Result<()> {
    let due = i64::try_from(run.time().duration_since(UNIX_EPOCH)?.as_secs())?;
    let insert =
        query_scalar("insert into run (tenant, pid, trigger, due) values ($1, $2, $3, $4) returning id");
    let insert = insert.bind(tenant).bind(i64::from(process::id())).bind(trigger).bind(due);
    let id: i32 = insert.fetch_one(pool).await?;

    let result = tokio::select! {
        result = copy_data(pool, tenant) => result,
        result = fail_if_cancelled(pool, id) => result,
    };

    let error = result.as_ref().err().map(|error| format!("{error:#}"));
    query("update run set ended = clock_timestamp(), error = $2 where id = $1")
        .bind(id)
        .bind(error)
        .execute(pool)
        .await?;
    result
}

/// Stands for the real work.
async fn copy_data(pool: &PgPool, tenant: i32) -> anyhow::Result<()> {
    let millis: i32 =
        query_scalar("select millis from tenant where id = $1").bind(tenant).fetch_one(pool).await?;
    sleep(Duration::from_millis(millis.try_into()?)).await;
    Ok(())
}

async fn fail_if_cancelled(pool: &PgPool, run: i32) -> anyhow::Result<()> {
    while !query_scalar("select cancel from run where id = $1").bind(run).fetch_one(pool).await? {
        sleep(Duration::from_secs(1)).await;
    }
    anyhow::bail!("cancelled")
}

/// The job of each row. It stops when its sender is dropped, after any run in progress.
type Jobs = HashMap<(i32, String), oneshot::Sender<()>>;

fn update_jobs(app: &App, jobs: &mut Jobs, rows: HashSet<(i32, String)>) {
    jobs.retain(|row, _| rows.contains(row));
    for (tenant, cron) in rows {
        let Entry::Vacant(entry) = jobs.entry((tenant, cron.clone())) else { continue };
        let (stop, stopped) = oneshot::channel();
        entry.insert(stop);

        match Schedule::with_time_zone(&cron, "UTC") {
            Ok(schedule) => {
                let pool = app.pool.clone();
                let body = async move |run| sync(&pool, tenant, "schedule", run).await;
                tokio::spawn(sync_job(&app.locker, tenant).on_schedule(schedule, body).stop_on(stopped));
            }
            Err(error) => tracing::error!(tenant, "{error}"),
        }
    }
}

async fn follow_tenants(app: App) {
    let mut jobs = Jobs::new();
    loop {
        match query_as("select id, cron from tenant").fetch_all(&app.pool).await {
            Ok(rows) => update_jobs(&app, &mut jobs, HashSet::from_iter(rows)),
            Err(error) => tracing::error!("{error}"),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn sync_now(State(app): State<App>, Path(tenant): Path<i32>) -> Result<StatusCode, StatusCode> {
    let schedule = schedule_of(&app.pool, tenant).await?;
    let (started, has_started) = oneshot::channel();
    let run = sync_job(&app.locker, tenant).run_now(schedule, async move |run| {
        _ = started.send(());
        sync(&app.pool, tenant, "manual", run).await
    });
    // The run continues after the response.
    tokio::select! {
        Ok(()) = has_started => Ok(StatusCode::ACCEPTED),
        result = run => result.map(|_| StatusCode::ACCEPTED).map_err(|error| status_of(&error)),
    }
}

fn status_of(error: &LockError) -> StatusCode {
    tracing::warn!("{error}");
    StatusCode::from_u16(error.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

async fn schedule_of(pool: &PgPool, tenant: i32) -> Result<Schedule, StatusCode> {
    let cron = query_scalar("select cron from tenant where id = $1").bind(tenant).fetch_optional(pool).await;
    let cron: String = cron.or(Err(StatusCode::SERVICE_UNAVAILABLE))?.ok_or(StatusCode::NOT_FOUND)?;
    Schedule::with_time_zone(&cron, "UTC").or(Err(StatusCode::UNPROCESSABLE_ENTITY))
}

async fn cancel(State(app): State<App>, Path(tenant): Path<i32>) -> StatusCode {
    let update = query("update run set cancel = true where tenant = $1 and ended is null").bind(tenant);
    update.execute(&app.pool).await.map_or(StatusCode::SERVICE_UNAVAILABLE, |_| StatusCode::ACCEPTED)
}

async fn locks(State(app): State<App>) -> Result<impl IntoResponse, StatusCode> {
    let records = app.locker.list_with_recent_runs("sync:", None, 1000, Duration::from_hours(1)).await;
    let json = serde_json::json!(records.map_err(|error| status_of(&error))?);
    Ok(([(header::CONTENT_TYPE, "application/json")], json.to_string()))
}

#[distributed_lock(key = "migrations", wait = "10m")]
async fn migrate(pool: &PgPool) -> anyhow::Result<()> {
    sqlx::raw_sql(
        "create table if not exists tenant (id int primary key, cron text not null, millis int not null);
         create table if not exists run (id serial, tenant int, pid int8, trigger text, due int8,
             cancel bool default false, started timestamptz default clock_timestamp(), ended timestamptz, error text)",
    )
    .execute(pool)
    .await?;
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let locker = Locker::connect_with_retry(&env::var("LOCKS_URL")?, Duration::from_mins(1)).await?;
    lockattr::install(locker.clone());
    let app = App { pool: PgPool::connect(&env::var("DATABASE_URL")?).await?, locker };
    migrate(&app.pool).await?;

    let mut terminate = signal(SignalKind::terminate())?;
    let tenants = tokio::spawn(follow_tenants(app.clone()));
    let routes = Router::new().route("/sync/{id}", post(sync_now)).route("/sync/{id}/cancel", post(cancel));
    let routes = routes.route("/locks", get(locks)).with_state(app);
    let listener = tokio::net::TcpListener::bind(env::var("ADDRESS")?).await?;
    tracing::info!("listening on {}", listener.local_addr()?);
    let (stop, stopped) = oneshot::channel::<()>();
    let server = axum::serve(listener, routes).with_graceful_shutdown(async { _ = stopped.await });
    let server = tokio::spawn(server.into_future());

    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    // This stops all jobs, which leave their queued runs to the other instances.
    tenants.abort();
    drop(stop);
    _ = timeout(Duration::from_secs(3), server).await;
    lockattr::shutdown(Duration::from_secs(20)).await;
    Ok(())
}
