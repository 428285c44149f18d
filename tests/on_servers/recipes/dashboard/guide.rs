// The code of the page on monitoring.

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

/// Call this before the first lock, and serve the handle's `render()` at `/metrics`.
fn install_exporter() -> Result<PrometheusHandle, BuildError> {
    let seconds = [0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0, 120.0, 600.0, 3600.0];
    PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Prefix("lockattr_".to_owned()), &seconds)?
        .install_recorder()
}
