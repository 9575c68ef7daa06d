package suite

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
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

// A Need is an interface of the backend, or a field of the harness, that a case requires, or a choice of these.
type Need string

// Package storetest has constants with the same names and texts, by which users choose cases.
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
	OfBackend = " of the backend"
	OfHarness = " of the harness"
	OfOpener  = " of the opener"
)

const (
	NeedTriggers         Need = "trigger.Store" + OfBackend
	NeedQueue            Need = "occurrence.Queue" + OfBackend
	NeedQueueOperations  Need = "occurrence.Operations" + OfBackend
	NeedRelayOperations  Need = "relay.Operations" + OfBackend
	NeedLedgerOperations Need = "ack.Operations" + OfBackend
	NeedActs             Need = "audit.Store" + OfBackend
	NeedAnswerReads      Need = "once.Answers" + OfBackend
	NeedSender           Need = "relay.Sender" + OfBackend
	NeedWaker            Need = "occurrence.Waker" + OfBackend
	NeedKeyFinder        Need = "occurrence.KeyFinder" + OfBackend
	NeedJobEraser        Need = "occurrence.Eraser" + OfBackend
	NeedLimitKeys        Need = "occurrence.LimitConfigurer" + OfBackend
	NeedAnswerEraser     Need = "once.Eraser" + OfBackend
	NeedStates           Need = "durable.StateStore" + OfBackend
	NeedIndexer          Need = "eventlog.Indexer" + OfBackend
	NeedObserverDropper  Need = "eventlog.ObserverDropper" + OfBackend
	needErasures         Need = "retention.Erasures" + OfBackend
	NeedKeyStore         Need = "countersign.KeyStore" + OfBackend

	// Only a case can find out that these are ignored.
	NeedKeys      Need = "OpenOptions.Keys" + OfOpener
	NeedTelemetry Need = "OpenOptions.Telemetry" + OfOpener

	// An adapter may do without these, which only a case can find out.
	NeedFeed     Need = "the feed of owners"
	NeedSuspects Need = "SeparateSuspects of relay.ClaimEffects"
)

var (
	// needModelled is met by a backend for which Samples of a session has a request.
	needModelled = AnyOf(NeedOwners, NeedEvents, NeedReceipts, NeedQueue, NeedTriggers)
	// NeedWrites is met by a backend for which Writes of a session has a request.
	NeedWrites = AnyOf(NeedOwners, NeedEvents, NeedReceipts, NeedJobs)
	// NeedEventLog is met by a backend with any part of the event log.
	NeedEventLog = AnyOf(NeedEvents, NeedObservers, NeedReceipts)
)

// interfaceTypes has the needs that are one interface of the backend.
var interfaceTypes = map[Need]reflect.Type{
	NeedOwners:           reflect.TypeFor[durable.Store](),
	NeedClosing:          reflect.TypeFor[durable.Operations](),
	NeedStates:           reflect.TypeFor[durable.StateStore](),
	NeedEvents:           reflect.TypeFor[eventlog.Store](),
	NeedObservers:        reflect.TypeFor[eventlog.Observers](),
	NeedIndexer:          reflect.TypeFor[eventlog.Indexer](),
	NeedObserverDropper:  reflect.TypeFor[eventlog.ObserverDropper](),
	NeedReceipts:         reflect.TypeFor[receipt.Store](),
	NeedTriggers:         reflect.TypeFor[trigger.Store](),
	NeedQueue:            reflect.TypeFor[occurrence.Queue](),
	NeedQueueOperations:  reflect.TypeFor[occurrence.Operations](),
	NeedSchedules:        reflect.TypeFor[occurrence.Schedules](),
	NeedWaker:            reflect.TypeFor[occurrence.Waker](),
	NeedKeyFinder:        reflect.TypeFor[occurrence.KeyFinder](),
	NeedJobEraser:        reflect.TypeFor[occurrence.Eraser](),
	NeedLimitKeys:        reflect.TypeFor[occurrence.LimitConfigurer](),
	NeedOutbox:           reflect.TypeFor[relay.Store](),
	NeedRelayOperations:  reflect.TypeFor[relay.Operations](),
	NeedSender:           reflect.TypeFor[relay.Sender](),
	NeedProjections:      reflect.TypeFor[projection.Store](),
	NeedLedger:           reflect.TypeFor[ack.Ledger](),
	NeedLedgerOperations: reflect.TypeFor[ack.Operations](),
	NeedRetention:        reflect.TypeFor[retention.Store](),
	needErasures:         reflect.TypeFor[retention.Erasures](),
	NeedActs:             reflect.TypeFor[audit.Store](),
	NeedAnswerReads:      reflect.TypeFor[once.Answers](),
	NeedAnswerEraser:     reflect.TypeFor[once.Eraser](),
	NeedKeyStore:         reflect.TypeFor[countersign.KeyStore](),
	NeedTransactions:     reflect.TypeFor[store.Transactor](),
}

// partsOfNeeds has the needs that are met if all their parts are.
var partsOfNeeds = map[Need][]Need{
	NeedJobs:     {NeedTriggers, NeedQueue},
	NeedQueues:   {NeedTriggers, NeedQueue, NeedQueueOperations},
	NeedRelays:   {NeedOutbox, NeedRelayOperations},
	NeedEvidence: {NeedLedger, NeedLedgerOperations},
	NeedAudit:    {NeedActs, NeedAnswerReads},
	NeedAnswers:  {NeedTransactions, NeedAnswers},
}

// AnyOf returns a need that is met if one of these is.
func AnyOf(choices ...Need) Need { return Need(JoinNeeds(choices, " or ")) }

// Choices undoes [AnyOf]. Any other need is its own only choice.
func (n Need) Choices() (all []Need) {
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

// JoinNeeds returns the texts of the needs, with a separator between them.
func JoinNeeds(needs []Need, separator string) string {
	texts := make([]string, len(needs))
	for i, n := range needs {
		texts[i] = string(n)
	}
	return strings.Join(texts, separator)
}

// DescribeMissing returns the reason for which a case does not run.
func DescribeMissing(missing []Need) string { return "missing: " + JoinNeeds(missing, ", ") }

// NoCaseError returns the error for a backend to which no case applies.
func NoCaseError(b Backend) error {
	return fmt.Errorf("no case applies to %T: it implements neither durable.Store, eventlog.Store, receipt.Store nor occurrence.Queue, "+
		"nor another interface that can be tested alone. Compare its methods with those of the interface", b)
}

// A NeedSet has the needs that are met, as their parts.
type NeedSet map[Need]bool

// InterfacesOf returns the needs that the methods of a backend meet.
func InterfacesOf(b any) NeedSet {
	met := NeedSet{}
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

// Meets reports whether all the needs are met.
func (met NeedSet) Meets(needs ...Need) bool { return len(met.Missing(needs)) == 0 }

// Missing returns the parts of the needs that are not met. If no choice of a need is met, it returns those of the first one.
func (met NeedSet) Missing(needs []Need) (all []Need) {
	for _, need := range needs {
		choices := need.Choices()
		if !slices.ContainsFunc(choices, func(choice Need) bool { return len(met.missingParts(choice)) == 0 }) {
			all = AppendNew(all, met.missingParts(choices[0])...)
		}
	}
	return all
}

// MissingChoices returns the parts of all choices that are not met. A case that runs without them leaves something out.
func (met NeedSet) MissingChoices(needs []Need) (all []Need) {
	for _, need := range needs {
		for _, choice := range need.Choices() {
			all = AppendNew(all, met.missingParts(choice)...)
		}
	}
	return all
}

func (met NeedSet) missingParts(need Need) (missing []Need) {
	for _, part := range need.parts() {
		if !met[part] {
			missing = append(missing, part)
		}
	}
	return missing
}

// AppendNew appends the values that the list does not have yet.
func AppendNew[V comparable](list []V, values ...V) []V {
	for _, v := range values {
		if !slices.Contains(list, v) {
			list = append(list, v)
		}
	}
	return list
}

// NeedOfMethod returns the interface that has a method.
func NeedOfMethod(name string) Need {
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

// OperationsNeeds are the interfaces that package ops calls.
var OperationsNeeds = []Need{NeedOwners, NeedEvents, NeedObservers, NeedQueues, NeedSchedules, NeedRelays, NeedEvidence, NeedClosing, NeedAudit}

// OfQueue ends the need for an optional feature of the queue. The harness declares whether it is met.
const OfQueue = " of the queue"

// The needs for the features that a queue has unless its harness lacks them.
const (
	NeedNamedLimits = Need(rules.NamedLimits) + OfQueue
	NeedGivingUp    = Need(rules.GivingUp) + OfQueue
	NeedOrderKeys   = Need(rules.OrderKeys) + OfQueue
	NeedUniqueKeys  = Need(rules.UniqueKeys) + OfQueue
)

// The needs for the features that a queue has only if its harness supports them.
const (
	NeedKeysUntilEnded = Need(rules.KeysUntilEnded) + OfQueue
	NeedClosingGivenUp = Need(rules.ClosingGivenUp) + OfQueue
)

// AssumedFeatures were released as part of the contract, so a harness that declares nothing has them. This list never grows: a later
// feature is tested only if a harness supports it.
var AssumedFeatures = []rules.Feature{rules.NamedLimits, rules.GivingUp, rules.OrderKeys, rules.UniqueKeys}

// NeedOfFeature returns the need that a queue with the feature meets.
func NeedOfFeature(feature rules.Feature) Need { return Need(feature) + OfQueue }

// Feature returns the feature of the queue that the need asks for, if it does.
func (n Need) Feature() (feature rules.Feature, isFeature bool) {
	name, isFeature := strings.CutSuffix(string(n), OfQueue)
	return rules.Feature(name), isFeature
}

// HasFeature reports whether the suite tests a feature of the queue.
func (h Harness) HasFeature(feature rules.Feature) bool {
	isDeclared := slices.Contains(AssumedFeatures, feature) || slices.Contains(h.Supports, feature)
	return isDeclared && !slices.Contains(h.Lacks, feature)
}

// NeedsMetBy returns the needs that the methods of a backend meet, and those for the features that the harness declares.
func (h Harness) NeedsMetBy(b Backend) NeedSet {
	met := InterfacesOf(b)
	for _, feature := range slices.Concat(AssumedFeatures, h.Supports) {
		met[NeedOfFeature(feature)] = h.HasFeature(feature)
	}
	return met
}

// Fit returns a record without the keys of the features that the queue lacks. It is for cases that set these keys only in passing.
func (met NeedSet) Fit(r occurrence.Record) occurrence.Record {
	if !met[NeedNamedLimits] {
		r.LimitKey = ""
	}
	if !met[NeedOrderKeys] {
		r.OrderKey = ""
	}
	if !met[NeedUniqueKeys] {
		r.UniqueKey = ""
	}
	return r
}

// FitAll is [NeedSet.Fit] for all records of a request. It changes them in place.
func (met NeedSet) FitAll(req occurrence.RecordOccurrences) occurrence.RecordOccurrences {
	for i, r := range req.Records {
		req.Records[i] = met.Fit(r)
	}
	return req
}
