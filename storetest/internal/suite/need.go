package storetest

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

// A Need is an interface of the backend, or a field of the harness, that a case requires. Cases also have needs for which there is
// no constant: an optional interface, or a choice of interfaces.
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

// The endings of needs, which say who must meet them.
const (
	ofBackend = " of the backend"
	ofHarness = " of the harness"
	ofOpener  = " of the opener"
)

const (
	needTriggers         Need = "trigger.Store" + ofBackend
	needQueue            Need = "occurrence.Queue" + ofBackend
	needQueueOperations  Need = "occurrence.Operations" + ofBackend
	needRelayOperations  Need = "relay.Operations" + ofBackend
	needLedgerOperations Need = "ack.Operations" + ofBackend
	needActs             Need = "audit.Store" + ofBackend
	needAnswerReads      Need = "once.Answers" + ofBackend
	needSender           Need = "relay.Sender" + ofBackend
	needWaker            Need = "occurrence.Waker" + ofBackend
	needJobEraser        Need = "occurrence.Eraser" + ofBackend
	needAnswerEraser     Need = "once.Eraser" + ofBackend
	needStates           Need = "durable.StateStore" + ofBackend
	needIndexer          Need = "eventlog.Indexer" + ofBackend
	needErasures         Need = "retention.Erasures" + ofBackend
	needKeyStore         Need = "countersign.KeyStore" + ofBackend

	// Only a case can find out that these are ignored.
	needKeys      Need = "OpenOptions.Keys" + ofOpener
	needTelemetry Need = "OpenOptions.Telemetry" + ofOpener
)

var (
	// needModelled is met by a backend for which [session.samples] has a request.
	needModelled = anyOf(NeedOwners, NeedEvents, NeedReceipts, needQueue, needTriggers)
	// needWrites is met by a backend for which [session.writes] has a request.
	needWrites   = anyOf(NeedOwners, NeedEvents, NeedReceipts, NeedJobs)
	needEventLog = anyOf(NeedEvents, NeedObservers, NeedReceipts)
)

// interfaceTypes has the needs that are one interface of the backend.
var interfaceTypes = map[Need]reflect.Type{
	NeedOwners:           reflect.TypeFor[durable.Store](),
	NeedClosing:          reflect.TypeFor[durable.Operations](),
	needStates:           reflect.TypeFor[durable.StateStore](),
	NeedEvents:           reflect.TypeFor[eventlog.Store](),
	NeedObservers:        reflect.TypeFor[eventlog.Observers](),
	needIndexer:          reflect.TypeFor[eventlog.Indexer](),
	NeedReceipts:         reflect.TypeFor[receipt.Store](),
	needTriggers:         reflect.TypeFor[trigger.Store](),
	needQueue:            reflect.TypeFor[occurrence.Queue](),
	needQueueOperations:  reflect.TypeFor[occurrence.Operations](),
	NeedSchedules:        reflect.TypeFor[occurrence.Schedules](),
	needWaker:            reflect.TypeFor[occurrence.Waker](),
	needJobEraser:        reflect.TypeFor[occurrence.Eraser](),
	NeedOutbox:           reflect.TypeFor[relay.Store](),
	needRelayOperations:  reflect.TypeFor[relay.Operations](),
	needSender:           reflect.TypeFor[relay.Sender](),
	NeedProjections:      reflect.TypeFor[projection.Store](),
	NeedLedger:           reflect.TypeFor[ack.Ledger](),
	needLedgerOperations: reflect.TypeFor[ack.Operations](),
	NeedRetention:        reflect.TypeFor[retention.Store](),
	needErasures:         reflect.TypeFor[retention.Erasures](),
	needActs:             reflect.TypeFor[audit.Store](),
	needAnswerReads:      reflect.TypeFor[once.Answers](),
	needAnswerEraser:     reflect.TypeFor[once.Eraser](),
	needKeyStore:         reflect.TypeFor[countersign.KeyStore](),
	NeedTransactions:     reflect.TypeFor[store.Transactor](),
}

// partsOfNeeds has the needs that are met if all their parts are.
var partsOfNeeds = map[Need][]Need{
	NeedJobs:     {needTriggers, needQueue},
	NeedQueues:   {needTriggers, needQueue, needQueueOperations},
	NeedRelays:   {NeedOutbox, needRelayOperations},
	NeedEvidence: {NeedLedger, needLedgerOperations},
	NeedAudit:    {needActs, needAnswerReads},
	NeedAnswers:  {NeedTransactions, NeedAnswers},
}

// anyOf returns a need that is met if one of these is.
func anyOf(choices ...Need) Need { return Need(joinNeeds(choices, " or ")) }

// choices undoes [anyOf]. Any other need is its own only choice.
func (n Need) choices() (all []Need) {
	for choice := range strings.SplitSeq(string(n), " or ") {
		all = append(all, Need(choice))
	}
	return all
}

func (n Need) parts() []Need {
	if parts := partsOfNeeds[n]; parts != nil {
		return parts
	}
	return []Need{n}
}

func joinNeeds(needs []Need, separator string) string {
	texts := make([]string, len(needs))
	for i, n := range needs {
		texts[i] = string(n)
	}
	return strings.Join(texts, separator)
}

// describeMissing returns the reason for which a case does not run.
func describeMissing(missing []Need) string { return "missing: " + joinNeeds(missing, ", ") }

func noCaseError(b Backend) error {
	return fmt.Errorf("no case applies to %T: it implements neither durable.Store, eventlog.Store, receipt.Store nor occurrence.Queue, "+
		"nor another interface that can be tested alone. Compare its methods with those of the interface", b)
}

// A needSet has the needs that are met, as their parts.
type needSet map[Need]bool

// interfacesOf returns the needs that the methods of a backend meet.
func interfacesOf(b any) needSet {
	met := needSet{}
	if b == nil {
		return met
	}
	has := store.CapabilitiesOf(b) // a store.Wrapper has the methods of these two even if its backend has not
	isHollow := map[Need]bool{NeedTransactions: !has.Transactions, NeedRetention: !has.Retention}
	for need, t := range interfaceTypes {
		if reflect.TypeOf(b).Implements(t) && !isHollow[need] {
			met[need] = true
		}
	}
	return met
}

// meets reports whether all the needs are met.
func (met needSet) meets(needs ...Need) bool { return len(met.missing(needs)) == 0 }

// missing returns the parts of the needs that are not met. If no choice of a need is met, it returns those of the first one.
func (met needSet) missing(needs []Need) (all []Need) {
	for _, need := range needs {
		choices := need.choices()
		if !slices.ContainsFunc(choices, func(choice Need) bool { return len(met.missingParts(choice)) == 0 }) {
			all = appendNew(all, met.missingParts(choices[0])...)
		}
	}
	return all
}

// missingChoices returns the parts of all choices that are not met. A case that runs without them leaves something out.
func (met needSet) missingChoices(needs []Need) (all []Need) {
	for _, need := range needs {
		for _, choice := range need.choices() {
			all = appendNew(all, met.missingParts(choice)...)
		}
	}
	return all
}

func (met needSet) missingParts(need Need) (missing []Need) {
	for _, part := range need.parts() {
		if !met[part] {
			missing = append(missing, part)
		}
	}
	return missing
}

// appendNew appends the values that the list does not have yet.
func appendNew[V comparable](list []V, values ...V) []V {
	for _, v := range values {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

// needOfMethod returns the interface that has a method.
func needOfMethod(name string) Need {
	for need, t := range interfaceTypes {
		if _, found := t.MethodByName(name); found {
			return need
		}
	}
	if _, found := reflect.TypeFor[once.Tx]().MethodByName(name); found {
		return NeedAnswers
	}
	panic("storetest: no interface has the method " + name)
}

// operationsNeeds are the interfaces that package ops calls.
var operationsNeeds = []Need{NeedOwners, NeedEvents, NeedObservers, NeedQueues, NeedSchedules, NeedRelays, NeedEvidence, NeedClosing, NeedAudit}
