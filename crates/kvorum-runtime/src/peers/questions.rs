//! The one way to ask several peers at once, outside the connections of the replica.
//!
//! The caller's question includes its time limit, and says what silence means.

use std::panic::resume_unwind;

use tokio::task::JoinSet;

/// Starts a question for each peer. Must be called inside a runtime.
pub fn ask_all<Peer, Question>(
    peers: impl IntoIterator<Item = Peer>,
    mut ask: impl FnMut(Peer) -> Question,
) -> Questions<Question::Output>
where
    Question: Future<Output: Send + 'static> + Send + 'static,
{
    let mut open = JoinSet::new();
    for (position, peer) in peers.into_iter().enumerate() {
        let question = ask(peer);
        open.spawn(async move { (position, question.await) });
    }
    Questions(open)
}

/// Questions that are under way. Dropping this cancels them.
pub struct Questions<Answer>(JoinSet<(usize, Answer)>);

impl<Answer: 'static> Questions<Answer> {
    /// All answers, in the order of the peers.
    pub async fn all(self) -> Vec<Answer> {
        self.until(|_| false).await
    }

    /// Stops waiting when an answer `is_enough`. Returns the answers so far, including that one, in the order of the peers.
    pub async fn until(mut self, is_enough: impl Fn(&Answer) -> bool) -> Vec<Answer> {
        let mut answers = Vec::new();
        while let Some(ended) = self.0.join_next().await {
            match ended {
                Ok(answer) => answers.push(answer),
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                // The runtime is shutting down.
                Err(_) => break,
            }
            if answers.last().is_some_and(|(_, answer)| is_enough(answer)) {
                break;
            }
        }
        answers.sort_by_key(|(position, _)| *position);
        answers.into_iter().map(|(_, answer)| answer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn silent_peer_does_not_delay_a_sufficient_answer() {
        let questions = ask_all(["silent", "leader"], |peer| async move {
            if peer == "silent" {
                std::future::pending::<()>().await;
            }
            peer
        });
        assert_eq!(questions.until(|peer| *peer == "leader").await, ["leader"]);
    }
}
