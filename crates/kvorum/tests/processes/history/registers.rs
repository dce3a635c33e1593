//! Clients of single keys, through etcd's API and those of the replaced systems. The latter name no revisions, so the
//! linearizability checker judges these keys by times and values alone.

use bytes::Bytes;
use kvorum_proto::{kv, kv_pb};
use kvorum_testkit::check::timeline::{Call, Read, Step};
use kvorum_testkit::check::{Guard, KeyRange, Kv, Op, Outcome, Reply};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::Worker;
use super::methods::*;
use super::wire::is_not_applied;

const REGISTERS: u8 = 3;
const WRITTEN: Reply = Reply::Put { revision: 0 };

fn failed(answer: impl std::fmt::Debug) -> Status {
    Status::unknown(format!("{answer:?}"))
}

fn deleted(deleted: bool) -> Reply {
    Reply::Delete { revision: 0, deleted }
}

/// The call that explains the revision of a write.
fn call_of(op: &Op) -> Call {
    let put = |key: &Bytes, value: &Bytes| Step::Put {
        key: key.clone(),
        value: value.clone(),
        prev_kv: false,
    };
    let mut call = Call::default();
    match op {
        Op::Put { key, value } => call.success.push(put(key, value)),
        Op::Delete { key } => {
            let range = KeyRange::single(key.clone());
            call.success.push(Step::Delete {
                range,
                prev_kv: false,
            });
        }
        Op::Txn { guards, puts } => {
            call.guards = Vec::<Guard>::clone(guards);
            call.success
                .extend(puts.iter().map(|pair| put(&pair.key, &pair.value)));
        }
        Op::Get { .. } | Op::Range(_) => {}
    }
    call
}

impl Worker {
    async fn operate(&self, op: Op, send: impl Future<Output = Result<Reply, Status>>) -> Option<()> {
        let book = self.book();
        let id = book
            .registers
            .borrow_mut()
            .invoke(self.member as u64, book.tick(), op);
        let outcome = match send.await {
            Ok(reply) => Outcome::Ok(reply),
            Err(status) if is_not_applied(&status) => Outcome::NotApplied,
            Err(_) => Outcome::Unknown,
        };
        let answered = matches!(outcome, Outcome::Ok(_)).then_some(());
        book.registers.borrow_mut().complete(id, book.tick(), outcome);
        answered
    }

    /// Records a write whose answer names no revision. For the timeline it stays without an answer.
    async fn write_register(&self, op: Op, send: impl Future<Output = Result<Reply, Status>>) -> Option<()> {
        self.book().invoke(String::new(), call_of(&op));
        self.operate(op, send).await
    }

    /// Calls the REST route `way`, such as `GET /kv/`, with `key` as the rest of the path. Returns the body if the
    /// status is 2xx, and `None` if it is `refusal`.
    async fn rest(
        &self,
        way: &'static str,
        key: &str,
        body: Value,
        refusal: u16,
    ) -> Result<Option<String>, Status> {
        let (verb, path) = way.split_once(' ').unwrap();
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        match self
            .wire
            .rest(self.grpc(), verb, &format!("{path}{key}"), &body)
            .await?
        {
            (200 | 201, body) => {
                self.book().note_use(way);
                Ok(Some(body))
            }
            (status, _) if status == refusal => Ok(None),
            other => Err(failed(other)),
        }
    }

    async fn get(&mut self, key: &str) -> Option<()> {
        let (way, route, wire) = (self.random.u8(..5), self.route(), &self.wire);
        let rest = async |way, field: &str| {
            let Some(body) = self.rest(way, key, Value::Null, 404).await? else {
                return Ok(None);
            };
            let body: Value = serde_json::from_str(&body).map_err(failed)?;
            Ok::<_, Status>(Some(Bytes::from(body[field].as_str().unwrap().to_owned())))
        };
        let send = async {
            let name = key.to_owned();
            let value = match way {
                0 => rest(REST_KV_GET, "value").await?,
                1 => rest(REST_KEY_GET, key).await?,
                2 => match wire
                    .call(route, RAFT_KV_GET, kv_pb::GetRequest { key: name })
                    .await
                {
                    Ok(kv_pb::GetResponse { value }) => Some(value.into()),
                    Err(status) if status.code() == Code::NotFound => None,
                    Err(status) => return Err(status),
                },
                3 => match wire.call(route, STORE_GET, kv::GetRequest { key: name }).await? {
                    kv::GetResponse { found, value, error } if error.is_empty() => found.then_some(value),
                    other => return Err(failed(other)),
                },
                _ => {
                    let answered = self.range(route, Read::new(KeyRange::single(name)), false).await;
                    answered
                        .ok_or_else(|| failed(key))?
                        .1
                        .kvs
                        .pop()
                        .map(|kv| kv.value)
                }
            };
            let kv = value.map(|value| Kv {
                key: key.to_owned().into(),
                value,
                create_revision: 0,
                mod_revision: 0,
                version: 0,
            });
            Ok(Reply::Get { revision: 0, kv })
        };
        self.operate(Op::get(key.to_owned()), send).await
    }

    async fn put(&mut self, key: &str) -> Option<()> {
        use base64::Engine;
        let (way, route, wire) = (self.random.u8(..5), self.route(), &self.wire);
        let (name, value) = (key.to_owned(), self.book().unique());
        let op = Op::put(name.clone(), value.clone());
        if way == 4 {
            let step = call_of(&op).success.remove(0);
            let send = async {
                self.single(route, step)
                    .await
                    .map(|_| WRITTEN)
                    .ok_or_else(|| failed(key))
            };
            return self.operate(op, send).await;
        }
        let send = async {
            match way {
                0 => drop(
                    self.rest(REST_KV_SET, "", json!({"key": key, "value": value}), 0)
                        .await?,
                ),
                1 => {
                    let value = base64::engine::general_purpose::STANDARD.encode(value);
                    let body = json!({"operations": [{"type": "put", "key": key, "value": value}]});
                    self.rest(REST_BATCH, "", body, 0).await?;
                }
                2 => {
                    let request = kv_pb::SetRequest { key: name, value };
                    let kv_pb::SetResponse {} = wire.call(route, RAFT_KV_SET, request).await?;
                }
                _ => {
                    let request = kv::PutRequest {
                        key: name,
                        value: value.into(),
                    };
                    let answer: kv::PutResponse = wire.call(route, STORE_PUT, request).await?;
                    answer.success.then_some(()).ok_or_else(|| failed(answer))?;
                }
            }
            Ok(WRITTEN)
        };
        self.write_register(op, send).await
    }

    /// Creates, reads and deletes a key of its own. Most deletes do not say whether they found the key; here they must.
    async fn use_own_key(&mut self) -> Option<()> {
        let key = format!("f-{}", self.book().unique());
        self.put(&key).await?;
        let (way, route, wire, name) = (self.random.u8(..3), self.grpc(), &self.wire, key.clone());
        let send = async {
            match way {
                0 => drop(self.rest(REST_KV_DELETE, &key, Value::Null, 0).await?),
                1 => {
                    let request = kv_pb::DelRequest { key: name };
                    let kv_pb::DelResponse {} = wire.call(route, RAFT_KV_DEL, request).await?;
                }
                _ => {
                    let request = kv::DeleteRequest { key: name };
                    let answer: kv::DeleteResponse = wire.call(route, STORE_DELETE, request).await?;
                    answer.success.then_some(()).ok_or_else(|| failed(answer))?;
                }
            }
            Ok(deleted(true))
        };
        self.write_register(Op::delete(key.clone()), send).await?;
        self.get(&key).await
    }

    fn draw_register(&mut self) -> String {
        format!("f-{}", self.random.u8(..REGISTERS))
    }

    pub async fn read_register(&mut self) -> Option<()> {
        let key = self.draw_register();
        self.get(&key).await
    }

    pub async fn use_register(&mut self) -> Option<()> {
        let key = self.draw_register();
        match self.random.u8(..12) {
            0 | 1 => self.use_own_key().await,
            2 => {
                let send = async {
                    Ok(deleted(
                        self.rest(REST_KEY_DELETE, &key, Value::Null, 404)
                            .await?
                            .is_some(),
                    ))
                };
                self.write_register(Op::delete(key.clone()), send).await
            }
            3 | 4 => {
                let value = self.book().unique();
                let body = json!({"key": key, "value": value});
                let send = async {
                    let succeeded = self.rest(REST_KEY_CREATE, "", body, 409).await?.is_some();
                    Ok(Reply::Txn {
                        revision: 0,
                        succeeded,
                    })
                };
                self.write_register(Op::cas(key, None, value), send).await
            }
            5 | 6 => self.put(&key).await,
            _ => self.get(&key).await,
        }
    }
}
