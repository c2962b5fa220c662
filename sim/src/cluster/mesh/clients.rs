//! Delivers input to the clients of a mesh and executes their actions.

use super::{Event, Mesh, Step};
use crate::cluster::link::{ClientMessage, LinkId, ToNode};
use crate::world::actor;
use crate::world::actor::{ClientId, FromClient, ToClient};
use klamm_protocol::address::Address;
use klamm_protocol::id::ConnId;

impl Mesh {
    pub(super) fn deliver_to_client(&mut self, id: LinkId) -> Step {
        let Some(link) = self.links.get(id) else { return Step::Event };
        let (now, until) = (self.timeline.now(), self.held_until(link, false));
        let link = self.links.get_mut(id).expect("it was checked above");
        if until > now {
            link.last_to_client = link.last_to_client.max(until);
            self.timeline.at(until, Event::ToClient { link: id });
            return Step::Event;
        }
        let Some(what) = link.to_client.pop_front() else { return Step::Event };
        if matches!(what, ClientMessage::Response { .. }) {
            self.recorder.record(|recording| recording.on_arrival(now, id, false));
        }
        let link = self.links.get_mut(id).expect("it was checked above");
        let (client, conn) = (link.client, link.local);
        if let Some(node) = actor::node_of(client) {
            match &what {
                ClientMessage::Response { correlation, .. } => {
                    drop(link.awaited.remove(correlation))
                }
                ClientMessage::Closed => drop(self.links.remove(id)),
                ClientMessage::Connected => {}
            }
            return self.deliver_peer_message(node, conn, what);
        }
        let input = match what {
            ClientMessage::Connected => ToClient::Connected { conn },
            ClientMessage::Response { correlation, body } => {
                let Some(awaited) = link.awaited.remove(&correlation) else { return Step::Event };
                self.trace.record(now, client.0, "answer", &*body);
                if let Some(question) = &awaited.question {
                    self.oracle.on_client_response(link.node, question, &body);
                }
                ToClient::Answer { call: awaited.call, response: body }
            }
            ClientMessage::Closed => {
                self.links.remove(id);
                if let Some(client_state) = self.clients.get_mut(&client) {
                    client_state.links.remove(&conn);
                }
                ToClient::Closed { conn }
            }
        };
        self.pass_to_client(client, input);
        Step::Event
    }

    pub(super) fn client_tick(&mut self, id: ClientId, at: u64) {
        let Some(client_state) = self.clients.get_mut(&id) else { return };
        let now = self.timeline.now();
        if client_state.paused_until > now {
            let at = client_state.paused_until;
            client_state.tick = Some(at);
            self.timeline.at(at, Event::ClientTick { client: id, at });
            return;
        }
        if client_state.tick == Some(at) {
            client_state.tick = None;
        }
        self.pass_to_client(id, ToClient::Tick);
    }

    fn pass_to_client(&mut self, id: ClientId, input: ToClient) {
        let now = self.client_now();
        let Some(client_state) = self.clients.get_mut(&id) else { return };
        client_state.actor.handle(now, input);
        while let Some(effect) =
            self.clients.get_mut(&id).and_then(|client_state| client_state.actor.poll())
        {
            self.execute_for_client(id, effect);
        }
        let Some(client_state) = self.clients.get_mut(&id) else { return };
        if let Some(deadline) = client_state.actor.deadline()
            && client_state.tick.is_none_or(|at| at > deadline.0)
        {
            let at = deadline.0.max(self.timeline.now());
            client_state.tick = Some(at);
            self.timeline.at(at, Event::ClientTick { client: id, at });
        }
    }

    fn execute_for_client(&mut self, id: ClientId, effect: FromClient) {
        let now = self.timeline.now();
        match effect {
            FromClient::Connect { conn, to } => self.connect(id, conn, &to),
            FromClient::Close { conn } => {
                let Some(link) = self
                    .clients
                    .get_mut(&id)
                    .and_then(|client_state| client_state.links.remove(&conn))
                else {
                    return;
                };
                self.send_to_node(link, ToNode::Close);
            }
            FromClient::Send { conn, call, version, request, answered } => {
                self.trace.record(now, id.0, "send", &*request);
                let Some(link) = self
                    .clients
                    .get(&id)
                    .and_then(|client_state| client_state.links.get(&conn))
                    .copied()
                else {
                    return;
                };
                self.send(link, call, version, *request, answered);
            }
        }
    }

    fn connect(&mut self, client: ClientId, local: ConnId, to: &Address) {
        let id = self.make_link(client, local, to, None);
        self.clients.get_mut(&client).expect("the client exists").links.insert(local, id);
    }
}
