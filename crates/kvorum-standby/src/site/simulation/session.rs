//! One leader of a site, with the world as its log and its network.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use kvorum_client::Bytes;
use kvorum_mvcc::follow::{Following, Phase, Step};
use kvorum_mvcc::site::{Call, Feed, Order, Page, Reign, Relation, Role, Seal, SiteInfo, Wish};

use super::Bug;
use super::world::{SITES, World, id_of};
use crate::Failure;
use crate::promotion::{self, Standby};
use crate::site::copier::{Copied, Copier, Own, Remote, check_source};

pub(super) struct Session {
    world: Rc<RefCell<World>>,
    site: usize,
    /// The site that it calls.
    other: usize,
    sequence: Cell<Option<u64>>,
}

impl Session {
    pub fn new(shared: &Rc<RefCell<World>>, site: usize) -> Session {
        let mut world = shared.borrow_mut();
        Session {
            world: shared.clone(),
            site,
            other: (site + world.random.between(1, SITES as u64 - 1) as usize) % SITES,
            sequence: Cell::new(Some(world.following(site).sequence)),
        }
    }

    pub async fn run(self) {
        let Some(site) = self.state().site.clone() else {
            return;
        };
        match site.role {
            Role::Writer => {
                let call = match site.others.iter().find(|other| other.id == id_of(self.other)) {
                    Some(other) if other.relation != Relation::Settled => Call::Announce(self.feed().card()),
                    Some(_) if self.state().attempts > 0 => Call::Describe,
                    _ => return,
                };
                if let Ok(answer) = self.call(call).await {
                    self.note(answer).await;
                }
            }
            Role::Standby => {
                if let Err(failure) = self.copy().await {
                    if self.world.borrow().bug == Bug::EarlyUnseal {
                        let seal = Seal {
                            reign: site.lineage.head(),
                            successor: Reign::id_of(self.id(), self.state().attempts),
                        };
                        let _ = self.call(Call::Unseal(seal)).await;
                    }
                    let _ = promotion::record(&self, failure).await;
                }
            }
            Role::Sealed { .. } | Role::Fenced { .. } => {}
        }
    }

    async fn copy(&self) -> Result<(), Failure> {
        let card = self.call(Call::Describe).await?;
        if let Err(failure) = check_source(self.state().site.as_ref().unwrap(), self.id(), &card) {
            if !card.role.is_source() {
                self.note(card).await;
            }
            return Err(failure);
        }
        let copier = Copier::new(self, self);
        copier.open().await?;
        while self.state().phase != Phase::Promoting {
            let wants_rest = self.world.borrow_mut().random.one_in(2);
            if copier.copy(wants_rest).await? == Copied::Nothing {
                copier.copy_snapshot().await?;
            }
            if self.state().site.as_ref().unwrap().role != Role::Standby {
                return Ok(());
            }
        }
        copier.copy_idempotency_keys().await?;
        copier.switch().await
    }

    async fn note(&self, card: SiteInfo) {
        let site = self.site;
        let _ = self
            .effect(move |world| world.order(site, Order::Note(card)))
            .await;
    }

    /// Waits for the effect, or gives up and leaves it under way.
    async fn effect<T: 'static>(&self, effect: impl FnOnce(&mut World) -> T + 'static) -> Result<T, Failure> {
        let answer = Rc::new(Cell::new(None));
        let slot = answer.clone();
        let effect = Box::new(move |world: &mut World| slot.set(Some(effect(world))));
        self.world.borrow_mut().under_way.push(effect);
        std::future::poll_fn(|_| {
            let mut world = self.world.borrow_mut();
            match world.has_faults && world.random.one_in(100) {
                true => Poll::Ready(Err(Failure::Trouble("no answer".to_owned()))),
                false => answer
                    .take()
                    .map_or(Poll::Pending, |answer| Poll::Ready(Ok(answer))),
            }
        })
        .await
    }
}

impl Standby for Session {
    fn state(&self) -> Arc<Following> {
        self.world.borrow().following(self.site)
    }

    fn id(&self) -> u32 {
        id_of(self.site)
    }

    async fn apply(&self, step: Step) -> Result<(), Failure> {
        let (site, sequence) = (self.site, self.sequence.take().ok_or(Failure::Outdated)?);
        match self.effect(move |world| world.step(site, &step, sequence)).await {
            Ok(true) => {
                self.sequence.set(Some(sequence + 1));
                Ok(())
            }
            _ => Err(Failure::Outdated),
        }
    }
}

impl Own for Session {
    fn feed(&self) -> Box<dyn Feed> {
        Box::new(self.world.borrow().view(self.site))
    }

    fn now_ms(&self) -> u64 {
        self.world.borrow().now_ms
    }

    fn monotonic_ms(&self) -> u64 {
        self.now_ms()
    }

    fn check_room(&self, _: u64) -> Result<(), Failure> {
        Ok(())
    }
}

impl Remote for Session {
    async fn call(&self, call: Call) -> Result<SiteInfo, Failure> {
        let (other, call) = (self.other, Call::decode(&call.encode()).unwrap());
        let card = self.effect(move |world| world.call(other, call)).await?;
        Ok(SiteInfo::decode(&card.encode()).unwrap())
    }

    async fn page(&self, wish: Wish, _: u32) -> Result<Page, Failure> {
        let (site, other, wish) = (self.site, self.other, Wish::decode(&wish.encode()).unwrap());
        let page = self.effect(move |world| world.page(site, other, &wish)).await?;
        Ok(Page::decode(&page.encode()).unwrap())
    }

    async fn snapshot(
        &self,
        level: u32,
        mut take: impl AsyncFnMut(Bytes) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (site, other) = (self.site, self.other);
        let mut rest = self
            .effect(move |world| world.snapshot(site, other, level))
            .await?;
        // Pieces need not end where frames do.
        take(rest.split_to(rest.len() / 3)).await?;
        take(rest).await
    }
}
