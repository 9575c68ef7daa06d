package selftest

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// Short names for the fields of adapters.
type (
	Closer interface{ Close() error }

	Owners      = store.Store
	Closing     = store.OwnerOperations
	States      = durable.StateStore
	Events      = store.EventStore
	Observers   = store.ObserverStore
	Receipts    = store.ReceiptStore
	Triggers    = store.TriggerStore
	Queue       = store.OccurrenceQueue
	QueueOps    = store.OccurrenceOperations
	Schedules   = store.OccurrenceSchedules
	JobEraser   = occurrence.Eraser
	Outbox      = store.EffectStore
	OutboxOps   = store.EffectOperations
	Sender      = relay.Sender
	Projections = store.ProjectionStore
	Ledger      = store.EvidenceLedger
	LedgerOps   = store.EvidenceOperations
	Acts        = store.AuditStore
	Eraser      = once.Eraser
	Retention   = retention.Store
	Tx          = store.Transactor
)

var (
	onlyOwners = struct {
		Closer
		Owners
	}{}
	onlyEvents = struct {
		Closer
		Events
	}{}
	onlyReceipts = struct {
		Closer
		Receipts
	}{}
	onlyQueue = struct {
		Closer
		Queue
	}{}
	onlyJobs = struct {
		Closer
		Triggers
		Queue
	}{}
	remoteClient = struct {
		Closer
		Triggers
		Queue
		Receipts
	}{}
)

// adapters are backends as somebody writes them by hand, from the narrowest to the widest.
var adapters = []suite.Backend{
	onlyOwners,
	onlyEvents,
	onlyReceipts,
	struct {
		Closer
		Observers
	}{},
	onlyQueue,
	struct {
		Closer
		Triggers
	}{},
	struct {
		Closer
		Schedules
	}{},
	struct {
		Closer
		Outbox
	}{},
	struct {
		Closer
		Ledger
	}{},
	struct {
		Closer
		Acts
	}{},
	struct {
		Closer
		Tx
	}{},
	onlyJobs,
	struct {
		Closer
		Queue
		Schedules
	}{},
	struct {
		Closer
		Events
		Receipts
	}{},
	struct {
		Closer
		Events
		Observers
	}{},
	struct {
		Closer
		Owners
		Events
	}{},
	struct {
		Closer
		Owners
		Closing
	}{},
	struct {
		Closer
		Owners
		States
	}{},
	struct {
		Closer
		Owners
		Outbox
	}{},
	struct {
		Closer
		Owners
		Projections
	}{},
	struct {
		Closer
		Owners
		Retention
	}{},
	struct {
		Closer
		Owners
		Tx
	}{},
	struct {
		Closer
		Outbox
		Sender
	}{},
	struct {
		Closer
		Ledger
		LedgerOps
	}{},
	struct {
		Closer
		Ledger
		Owners
		Tx
	}{},
	remoteClient,
	struct {
		Closer
		Triggers
		Queue
		Tx
	}{},
	struct {
		Closer
		Triggers
		Queue
		JobEraser
	}{},
	struct {
		Closer
		Triggers
		Queue
		QueueOps
	}{},
	struct {
		Closer
		Triggers
		Queue
		QueueOps
		Schedules
	}{},
	struct {
		Closer
		Owners
		Outbox
		OutboxOps
		Sender
		Tx
	}{},
	struct {
		Closer
		Owners
		Events
		Observers
		Projections
	}{},
	struct {
		Closer
		Owners
		Closing
		Outbox
		Sender
		Retention
	}{},
	struct {
		Closer
		Ledger
		LedgerOps
		Retention
		Tx
	}{},
	struct {
		Closer
		Ledger
		LedgerOps
		QueueOps
		Retention
		Tx
	}{},
	struct {
		Closer
		Owners
		Eraser
		Retention
		Tx
	}{},
	struct {
		Closer
		Triggers
		Queue
		Receipts
		Ledger
	}{},
	struct {
		Closer
		Triggers
		Queue
		Owners
		Tx
	}{},
	struct {
		Closer
		Triggers
		Queue
		QueueOps
		Owners
		Tx
	}{},
	struct {
		Closer
		Triggers
		Queue
		Owners
		Retention
		Tx
	}{},
	struct {
		Closer
		Triggers
		Queue
		QueueOps
		Receipts
		Ledger
		Retention
	}{},
	struct {
		Closer
		Triggers
		Queue
		QueueOps
		JobEraser
		Owners
		Events
		Receipts
		Ledger
		Retention
		Tx
	}{},
}

// A decoy closes an adapter. It embeds another store, so that the library finds no store among the adapter's fields, and sees no
// more than its methods.
type decoy struct {
	*memory.Store
	real *broken
}

func (d decoy) Close() error { return d.real.Close() }

// narrowTo returns a harness whose backends have only the interfaces of an adapter.
func narrowTo(f fault, adapter suite.Backend) suite.Harness {
	wide := f.harness()
	unwrap := func(b suite.Backend) suite.Backend {
		return reflect.ValueOf(b).FieldByName("Closer").Interface().(decoy).real
	}
	h := suite.Harness{Wire: true, Faults: true, Rounds: 2, WriteRow: wide.WriteRow, Endings: wide.Endings}
	h.CountRows = func(ctx context.Context, b suite.Backend, id string) (int, error) {
		return wide.CountRows(ctx, unwrap(b), id)
	}
	h.Kill = func(ctx context.Context, b suite.Backend) error { return wide.Kill(ctx, unwrap(b)) }
	h.Plant = func(ctx context.Context, b suite.Backend, img durable.Image) error {
		return wide.Plant(ctx, unwrap(b), img)
	}
	h.New = func(t suite.T) suite.Opener {
		open := wide.New(t)
		other := memory.New()
		return func(ctx context.Context, o suite.OpenOptions) (suite.Backend, error) {
			opened, err := open(ctx, o)
			if err != nil {
				return nil, err
			}
			b := opened.(*broken)
			filled := reflect.New(reflect.TypeOf(adapter)).Elem()
			for field, value := range filled.Fields() {
				switch {
				case field.Name == "Closer":
					value.Set(reflect.ValueOf(decoy{other, b}))
				case reflect.TypeOf(b).Implements(field.Type):
					value.Set(reflect.ValueOf(b))
				default:
					value.Set(reflect.ValueOf(b.handle))
				}
			}
			return filled.Interface().(suite.Backend), nil
		}
	}
	return h
}

func nameOf(adapter suite.Backend) string {
	var names []string
	for field := range reflect.TypeOf(adapter).Fields() {
		names = append(names, field.Name)
	}
	return strings.Join(names[1:], "+")
}

// needsMetBy returns what catalogue.MetNeeds finds for the harness of [narrowTo].
func needsMetBy(t *testing.T, adapter suite.Backend) suite.NeedSet {
	t.Helper()
	return catalogue.MetNeeds(t, narrowTo(fault{}, adapter), catalogue.Cases())
}

// Needs must be true. Each case runs on the first adapter that meets them. If it has a choice, it runs on the first adapter for each
// of the choices. Without make thorough, only the case that calls each interface runs.
func TestNarrowStoresPassTheCasesThatApply(t *testing.T) {
	tried := map[string][]suite.Need{} // the choices of each case
	for _, adapter := range adapters {
		met := needsMetBy(t, adapter)
		t.Run(nameOf(adapter), func(t *testing.T) {
			for _, c := range catalogue.Cases() {
				if !met.Meets(c.Required()...) {
					continue
				}
				before := len(tried[c.String()])
				for _, need := range c.Required() {
					choices := slices.DeleteFunc(need.Choices(), func(choice suite.Need) bool { return !met.Meets(choice) })
					tried[c.String()] = suite.AppendNew(tried[c.String()], choices[0])
				}
				// The samples of all interfaces build on each other.
				isForEach := c.String() == inCalls
				if isForEach || (tier.IsThorough() && len(tried[c.String()]) > before) {
					t.Run(c.String(), func(t *testing.T) { c.Run(t, narrowTo(fault{}, adapter)) })
				}
			}
		})
	}
}

func TestNarrowStoresGetTheirCases(t *testing.T) {
	for _, tt := range []struct {
		adapter suite.Backend
		cases   string
	}{
		{onlyOwners, "random/owners_follow_the_contract fixtures/atomic_crash_boundary results/long_lists wire/faults_at_random " + inNames},
		{onlyEvents, "random/events_follow_the_contract fixtures/sequence concurrency/events_are_linearizable events/have_the_time_of_the_store"},
		{onlyReceipts, "random/events_follow_the_contract fixtures/effect_without_events results/receipts handle/closed_during_calls wire/faults_at_random"},
		{onlyQueue, "random/queues_follow_the_contract " + inMalformed + " " + inCalls},
		{onlyJobs, "fixtures/delivery fixtures/failure fixtures/order results/jobs queues/queues_take_turns concurrency/takeovers_are_linearizable kill/callers_under_load_learn_the_truth"},
		{remoteClient, "results/jobs results/receipts"},
	} {
		met := needsMetBy(t, tt.adapter)
		for name := range strings.FieldsSeq(tt.cases) {
			assert.Empty(t, met.Missing(caseNamed(t, name).Required()), "%s on %s", name, nameOf(tt.adapter))
		}
	}
}

func TestNarrowStoresWithAFaultFail(t *testing.T) {
	for _, tt := range []struct {
		adapter suite.Backend
		found   string
		fault   fault
	}{
		{onlyOwners, inOwners + " " + inNames, sends(func(_ *broken, c *durable.Commit) { c.Inbox.ID = strings.ToLower(c.Inbox.ID) })},
		{onlyEvents, inEvents + " " + inNames, events(func(e *eventlog.Event) { e.Source = strings.ToLower(e.Source) })},
		{onlyReceipts, inEvents + " fixtures/effect_without_events results/receipts " + inContents, sends(func(_ *broken, r *receipt.RecordEffect) { r.Response = nil })},
		{onlyQueue, inQueues, fails(func(*occurrence.UnknownOccurrenceError) error { return nil })},
		{onlyJobs, inQueues + " fixtures/delivery concurrency/ends_of_attempts_are_linearizable", shows(func(s *occurrence.Settled) { s.Already = false })},
		{onlyJobs, inQueues + " fixtures/failure results/jobs", shows(func(o *occurrence.Occurrence) { o.LastError = "" })},
		{onlyJobs, inNames, sends(func(_ *broken, r *occurrence.RecordOccurrences) {
			for i := range r.Records {
				r.Records[i].OrderKey = strings.TrimRight(r.Records[i].OrderKey, " ")
			}
		})},
	} {
		h := narrowTo(tt.fault, tt.adapter)
		h.Rounds = 0
		for name := range strings.FieldsSeq(tt.found) {
			assert.True(t, finds(t.Context(), caseNamed(t, name), h), "%s on %s", name, nameOf(tt.adapter))
		}
	}
}

func TestStoreToWhichNoCaseAppliesFails(t *testing.T) {
	for _, adapter := range []suite.Backend{struct{ Closer }{}, struct {
		Closer
		Sender
	}{}} {
		v := verdictOf(t, func(t suite.T) { catalogue.RunAll(t, narrowTo(fault{}, adapter), catalogue.Cases()) })
		require.Len(t, v.Failures, 1)
		assert.Contains(t, v.Failures[0], "no case applies")
	}
}

// A program can run cases without looking at their needs, or be older than some of them.
func TestCaseReturnsIfTheBackendLacksItsNeeds(t *testing.T) {
	for _, name := range []string{"queues/queues_take_turns", "results/jobs", "once/answers_come_back_byte_by_byte"} {
		v := caseNamed(t, name).Try(t.Context(), narrowTo(fault{}, onlyOwners))
		assert.Empty(t, v.Failures, name)
		assert.Contains(t, strings.Join(v.Log, "\n"), "not run; missing: ", name)
	}
}
