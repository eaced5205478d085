//! One operation at a time for each volume or name. An operation runs to its end even if its caller has given up.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use tonic::{Response, Status};

use crate::Answer;

/// The keys of the operations in progress.
#[derive(Clone, Default)]
pub(crate) struct Operations(Arc<Mutex<BTreeSet<String>>>);

struct Pending(Operations, String);

impl Operations {
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        (call, key): (&'static str, String),
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Answer<T> {
        if !self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(key.clone()) {
            return Err(Status::aborted(format!("an operation for {key} is still in progress")));
        }
        let pending = Pending(self.clone(), key);
        let task = tokio::spawn(async move {
            let (outcome, Pending(_, key)) = (work.await, &pending);
            match &outcome {
                Ok(_) => tracing::info!(call, key, "done"),
                Err(status) => {
                    tracing::warn!(call, key, code = ?status.code(), reason = status.message(), "failed")
                }
            }
            outcome
        });
        task.await.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.1);
    }
}

/// Runs a method as the only operation for a field of its request.
macro_rules! alone {
    ($self:ident.$method:ident($request:ident), $key:ident) => {{
        let (own, request) = (Arc::clone($self), $request.into_inner());
        let key = (stringify!($method), request.$key.clone());
        $self.operations.run(key, async move { own.$method(request).await }).await
    }};
}
pub(crate) use alone;

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn an_operation_outlives_its_caller_and_excludes_the_next() {
        let (operations, key) = (Operations::default(), || ("call", "v".to_owned()));
        let ((finish, finished), (end, ended)) =
            (tokio::sync::oneshot::channel(), tokio::sync::oneshot::channel());
        let work = async move { Ok(end.send(finished.await)) };
        assert!(operations.run(key(), work).now_or_never().is_none());
        assert_eq!(operations.run(key(), async { Ok(()) }).await.unwrap_err().code(), tonic::Code::Aborted);
        finish.send(()).unwrap();
        ended.await.unwrap().unwrap();
        assert!(operations.run(key(), async { Ok(()) }).await.is_ok());
    }
}
