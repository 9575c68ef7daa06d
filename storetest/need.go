package storetest

// A Need is an interface of the backend, or a field of the harness, that a case requires. Cases also have needs for which there is
// no constant: an optional interface, a choice of interfaces, or a feature of the queue (see [Harness.Lacks]).
type Need string

const (
	NeedOwners       Need = "durable.Store of the backend"
	NeedEvents       Need = "eventlog.Store of the backend"
	NeedObservers    Need = "eventlog.Observers of the backend"
	NeedReceipts     Need = "receipt.Store of the backend"
	NeedJobs         Need = "trigger.Store and occurrence.Queue of the backend"
	NeedQueues       Need = "trigger.Store, occurrence.Queue and occurrence.Operations of the backend"
	NeedSchedules    Need = "occurrence.Schedules of the backend"
	NeedOutbox       Need = "relay.Store of the backend"
	NeedRelays       Need = "relay.Store and relay.Operations of the backend"
	NeedProjections  Need = "projection.Store of the backend"
	NeedLedger       Need = "ack.Ledger of the backend"
	NeedEvidence     Need = "ack.Ledger and ack.Operations of the backend"
	NeedClosing      Need = "durable.Operations of the backend"
	NeedRetention    Need = "retention.Store of the backend"
	NeedAudit        Need = "audit.Store and once.Answers of the backend"
	NeedTransactions Need = "store.Transactor of the backend"
	NeedAnswers      Need = "once.Tx of the backend's transactions"
	NeedOnceIn       Need = "once.In in the backend's transactions"
	NeedFlows        Need = "package engine behind the backend and its transactions, for flows"
	NeedPlant        Need = "Plant of the harness"
	NeedKill         Need = "Kill of the harness"
	NeedWire         Need = "Wire of the harness"
	NeedFaults       Need = "Faults of the harness"
	NeedRows         Need = "WriteRow and CountRows of the harness"
	NeedEndings      Need = "Endings of the harness"
)
