//! A coordinator with its log and clock, and stream threads that follow the protocol.

use std::sync::Arc;

use millrace_groups::streams::*;
use millrace_groups::*;
use millrace_model::{ErrorCode, Timestamp, TopicId};

pub(crate) const REBALANCE_TIMEOUT_MS: i32 = 20_000;

pub(crate) struct Rig {
    pub(crate) coordinator: Coordinator,
    pub(crate) settings: GroupSettings,
    pub(crate) log: Vec<Record>,
    pub(crate) topology: Topology,
    topics: TopicsImage,
    now: Timestamp,
    loads: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Thread {
    pub(crate) id: String,
    pub(crate) process: String,
    pub(crate) epoch: i32,
    pub(crate) endpoint_epoch: i32,
    pub(crate) running: Assignment,
}

/// Returns a thread. The first letter of its id names its process.
pub(crate) fn thread(id: &str) -> Thread {
    Thread {
        id: id.to_owned(),
        process: id[..1].to_owned(),
        ..Default::default()
    }
}

pub(crate) fn internal_topic(name: &str, partitions: u32) -> InternalTopic {
    InternalTopic {
        name: name.to_owned(),
        partitions,
        ..Default::default()
    }
}

pub(crate) fn subtopology_reading(id: &str, sources: &[&str]) -> Subtopology {
    Subtopology {
        id: id.into(),
        sources: sources.iter().map(|it| (*it).to_owned()).collect(),
        ..Default::default()
    }
}

pub(crate) fn codes(response: &StreamsHeartbeatResponse) -> Vec<StatusCode> {
    response.statuses.iter().map(|it| it.code).collect()
}

impl Rig {
    pub(crate) fn new(subtopologies: Vec<Subtopology>, topics: &[(&str, u32)]) -> Self {
        let mut rig = Self {
            coordinator: Coordinator::new(GroupSettings::default(), 0),
            settings: GroupSettings::default(),
            log: Vec::new(),
            topology: Topology {
                epoch: 0,
                subtopologies,
            },
            topics: TopicsImage::default(),
            now: Timestamp(0),
            loads: 0,
        };
        rig.settings.streams.initial_rebalance_delay_ms = 0;
        rig.reload();
        topics
            .iter()
            .for_each(|(name, count)| rig.set_topic(name, *count));
        rig
    }

    /// Returns a rig with one stateful subtopology that reads the topic `in`.
    pub(crate) fn stateful(partitions: u32) -> Self {
        let subtopology = Subtopology {
            changelogs: vec![internal_topic("log", 0)],
            ..subtopology_reading("0", &["in"])
        };
        Self::new(
            vec![subtopology],
            &[("in", partitions), ("log", partitions)],
        )
    }

    /// Replays the log into a new coordinator, which must have the same durable state.
    pub(crate) fn reload(&mut self) {
        self.loads += 1;
        let mut new = Coordinator::new(self.settings.clone(), self.loads);
        for record in &self.log {
            new.replay(&record.key, record.value.as_deref(), self.now)
                .unwrap();
        }
        new.loaded(self.now, Arc::new(self.topics.clone()), &mut Vec::new());
        assert_eq!(new.snapshot(), self.coordinator.snapshot());
        self.coordinator = new;
    }

    pub(crate) fn snapshot(&self) -> Vec<Record> {
        match self.coordinator.snapshot().pop() {
            Some(LogBatch::Records(records)) => records,
            _ => Vec::new(),
        }
    }

    /// Creates or resizes a topic, or deletes it if `partitions` is 0.
    pub(crate) fn set_topic(&mut self, name: &str, partitions: u32) {
        self.topics.remove(name);
        if partitions > 0 {
            let id = TopicId([name.as_bytes()[0]; 16]);
            self.topics
                .by_name
                .insert(name.to_owned(), TopicImage { id, partitions });
        }
        self.feed(Input::Topics(Arc::new(self.topics.clone())));
    }

    pub(crate) fn advance(&mut self, ms: i32) {
        self.now.0 += i64::from(ms);
        self.feed(Input::Tick);
    }

    pub(crate) fn call(&mut self, request: Request) -> Result<Response, ErrorCode> {
        let (ticket, client) = (Ticket(0), Client::default());
        match self
            .feed(Input::Request {
                ticket,
                client,
                request,
            })
            .unwrap()
        {
            Response::Failed(failure) => Err(failure.code),
            response => Ok(response),
        }
    }

    pub(crate) fn request(&self, thread: &Thread) -> StreamsHeartbeat {
        let joins = thread.epoch == 0;
        StreamsHeartbeat {
            group: "g".to_owned(),
            member: thread.id.clone(),
            member_epoch: thread.epoch,
            endpoint_epoch: thread.endpoint_epoch,
            rebalance_timeout_ms: joins.then_some(REBALANCE_TIMEOUT_MS),
            topology: joins.then(|| self.topology.clone()),
            owned: Some(thread.running.clone()),
            process: joins.then(|| thread.process.clone()),
            endpoint: joins.then(|| Endpoint {
                host: thread.process.clone(),
                port: 80,
            }),
            ..Default::default()
        }
    }

    pub(crate) fn send(
        &mut self,
        request: StreamsHeartbeat,
    ) -> Result<StreamsHeartbeatResponse, ErrorCode> {
        let written = self.log.len();
        match self.call(Request::StreamsHeartbeat(Box::new(request))) {
            Ok(Response::StreamsHeartbeat(response)) => Ok(*response),
            other => {
                assert_eq!(self.log.len(), written, "a failed request writes nothing");
                Err(other.unwrap_err())
            }
        }
    }

    /// Sends a heartbeat and applies its response.
    pub(crate) fn try_heartbeat(
        &mut self,
        thread: &mut Thread,
    ) -> Result<StreamsHeartbeatResponse, ErrorCode> {
        let response = self.send(self.request(thread))?;
        (thread.epoch, thread.endpoint_epoch) = (response.member_epoch, response.endpoint_epoch);
        if let Some(assignment) = &response.assignment {
            thread.running = assignment.clone();
        }
        Ok(response)
    }

    pub(crate) fn heartbeat(&mut self, thread: &mut Thread) -> StreamsHeartbeatResponse {
        self.try_heartbeat(thread).unwrap()
    }

    pub(crate) fn leave(&mut self, thread: &Thread) {
        self.heartbeat(&mut Thread {
            epoch: -1,
            ..thread.clone()
        });
    }

    pub(crate) fn settle(&mut self, threads: &mut [Thread]) {
        for _ in 0..5 {
            threads
                .iter_mut()
                .for_each(|thread| drop(self.heartbeat(thread)));
        }
        assert_eq!(self.describe().state, GroupState::Stable);
    }

    pub(crate) fn describe(&mut self) -> DescribedStreamsGroup {
        match self.call(Request::DescribeStreams {
            group: "g".to_owned(),
        }) {
            Ok(Response::StreamsDescribed(group)) => group,
            other => panic!("{other:?}"),
        }
    }

    fn feed(&mut self, input: Input) -> Option<Response> {
        let (mut effects, mut reply) = (Vec::new(), None);
        self.coordinator.handle(self.now, input, &mut effects);
        for effect in effects {
            if let Effect::Append { write, batch } = effect {
                if let LogBatch::Records(records) = batch {
                    self.log.extend(records);
                }
                reply = self.feed(Input::Written(write));
            } else if let Effect::Respond { response, .. } = effect {
                reply = Some(response);
            }
        }
        reply
    }
}
