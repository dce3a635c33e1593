//! Gives a stream the type that the service traits of release 0.2.0 name. The member's own routes do not need it.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};

/// Passes the items of `stream` through a channel, one ahead of the reader. Drops `stream` when the reader is gone.
pub(crate) fn relayed<S>(mut stream: S) -> ReceiverStream<S::Item>
where
    S: Stream<Item: Send> + Send + Unpin + 'static,
{
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let relay = async {
            while let Ok(place) = sender.reserve().await
                && let Some(item) = stream.next().await
            {
                place.send(item);
            }
        };
        tokio::select! {
            () = relay => {}
            () = sender.closed() => {}
        }
    });
    ReceiverStream::new(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_items_arrive_and_a_waiting_stream_ends_with_its_reader() {
        let items: Vec<_> = relayed(tokio_stream::iter(0..5)).collect().await;
        assert_eq!(items, [0, 1, 2, 3, 4]);
        let (source, waiting) = mpsc::channel::<()>(1);
        drop(relayed(ReceiverStream::new(waiting)));
        source.closed().await;
    }
}
