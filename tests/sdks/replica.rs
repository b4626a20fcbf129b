//! One replica of a service, without a node: the test is its log and its clock.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

use bytes::Bytes;
use serde_json::Value as Json;
use zraft::feature_level::FeatureLevel;
use zraft::interface::{Call, encode_arguments};
use zraft::machine::{BackendCommand, BackendReply, Caller, Fault, Moment, Seed};
use zraft::service::{Service, ServiceFactory, State};
use zraft::settings::Budgets;
use zraft::types::{ClusterId, Digest};
use zraft::wasm::{ComponentError, GUEST_THREAD_STACK_BYTES, Meter, Wasm, WasmComponent, WasmService};
use zraft_test_support::components::cache_dir;

/// A function's value or error, or else the host's reason to refuse the call.
pub type Outcome = Result<Result<Json, Json>, String>;

pub struct Replica {
    pub service: Service,
    pub at: Moment,
    pub meter: Arc<Meter>,
}

/// Compiles each component once.
pub fn compile(component: &[u8]) -> Result<WasmService, ComponentError> {
    static WASM: LazyLock<Wasm> = LazyLock::new(|| Wasm::in_process(cache_dir()).unwrap());
    static COMPILED: Mutex<BTreeMap<Digest, Result<WasmComponent, ComponentError>>> = Mutex::new(BTreeMap::new());
    let mut compiled = COMPILED.lock().unwrap();
    match compiled.entry(Digest::of(component)).or_insert_with(|| WASM.compile_component(component)).clone()? {
        WasmComponent::Service(service) => Ok(service),
        WasmComponent::Backend(_) => Err(ComponentError::Host("it is a backend".to_owned())),
    }
}

/// Guests need a larger stack than test threads have.
pub fn on_guest_thread(run: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(GUEST_THREAD_STACK_BYTES).spawn(run).unwrap().join().unwrap();
}

fn factory(service: &WasmService, meter: &Arc<Meter>) -> ServiceFactory {
    let budgets = Budgets::default();
    ServiceFactory::new(service.functions(ClusterId(1), budgets, Arc::clone(meter)), budgets.memory_bytes)
}

impl Replica {
    pub fn new(service: &WasmService) -> Self {
        Self::at_level(service, FeatureLevel::NEWEST)
    }

    pub fn at_level(service: &WasmService, level: FeatureLevel) -> Self {
        let meter = Arc::default();
        let mut service = factory(service, &meter).start(Bytes::new(), State::default());
        service.set_level(level);
        // The keys of requests are derived from it.
        service.set_seed(Some(Seed::FIXED));
        Self { service, at: Moment { index: 1, time_ms: 1_780_000_000_000 }, meter }
    }

    pub fn next_entry(&mut self) -> Moment {
        self.at.index += 1;
        self.at
    }

    /// Runs a command as an administrator.
    pub fn call(&mut self, function: &str, arguments: &Json) -> Outcome {
        self.call_as(Caller::default(), false, function, arguments)
    }

    pub fn call_as(&mut self, caller: Caller, is_ephemeral: bool, function: &str, arguments: &Json) -> Outcome {
        let (data, session) = (self.encode(function, arguments), caller.session.filter(|_| is_ephemeral));
        let command = BackendCommand { at: self.next_entry(), session, caller: Some(Box::new(caller)), data };
        let reply = self.service.apply(&[command]).map(|mut outcomes| outcomes.remove(0).reply);
        self.decode(function, reply)
    }

    pub fn query_as(&self, caller: &Caller, function: &str, arguments: &Json) -> Outcome {
        let answer = self.service.view().query(self.at, caller, &self.encode(function, arguments));
        self.decode(function, answer.map(|answer| answer.reply))
    }

    /// Runs each timer and expiry at its own time.
    pub fn wait(&mut self, ms: u64) {
        let end_ms = self.at.time_ms + ms;
        while let Some(due_ms) = self.service.next_deadline_ms().filter(|due_ms| *due_ms <= end_ms) {
            self.at.time_ms = self.at.time_ms.max(due_ms);
            let at = self.next_entry();
            self.service.advance_time(at).unwrap();
        }
        self.at.time_ms = end_ms;
    }

    pub fn upgrade(&mut self, to: &WasmService, argument: &'static str) -> Result<(), String> {
        let at = self.next_entry();
        let upgraded = factory(to, &self.meter).take_over(at, &self.service, Some(&argument.into()));
        upgraded.map(|service| self.service = service).map_err(|error| error.to_string())
    }

    fn encode(&self, name: &str, arguments: &Json) -> Bytes {
        let function = &self.service.interface().functions[name];
        let arguments = encode_arguments(&function.arguments_from_json(arguments).unwrap());
        Call { window: 1, function: name.to_owned(), digest: function.digest(), arguments }.encode()
    }

    fn decode(&self, function: &str, reply: Result<BackendReply, Fault>) -> Outcome {
        let answer = reply.map_err(|fault| format!("fault: {fault}"))??;
        Ok(self.service.interface().functions[function].answer_to_json(&answer).unwrap())
    }
}
