//! The methods of `Store` that are the same for every store that implements the rules.

/// Expands to those methods. The store, or its `$field`, must have an async `list_records`.
macro_rules! built_in_store_methods {
    ($($field:ident)?) => {
        fn finishes_cancelled_requests(&self) -> bool {
            true
        }

        fn offsets_windows(&self) -> bool {
            true
        }

        fn supports_rerun_failed(&self) -> bool {
            true
        }

        fn keeps_late_success(&self) -> bool {
            true
        }

        async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
            self$(.$field)?.list_records(prefix, after, limit, None).await
        }

        async fn list_with_recent_runs(
            &self,
            prefix: &str,
            after: Option<&str>,
            limit: usize,
            within: Duration,
        ) -> Result<Option<Vec<Record>>, StoreError> {
            self$(.$field)?.list_records(prefix, after, limit, Some(within)).await.map(Some)
        }
    };
}

pub(crate) use built_in_store_methods;
