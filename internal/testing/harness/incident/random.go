package incident

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// RandomDuration is how far [CauseRandom] moves the clock.
const RandomDuration = 2 * time.Hour

var (
	randomTenants = []string{"eu", "us", "asia"}
	randomJobs    = []string{"invoice", "sync"}

	backlogged = Numbers{Backlog: 1}
	running    = Numbers{Running: 1}
	failing    = Numbers{Backlog: 1, Failing: 1}
	stuck      = Numbers{Stuck: 1}
)

// A night causes incidents, and notes each in its books.
type night struct {
	t      testing.TB
	ctx    context.Context
	db     store.Backend
	random *rand.Rand
	books  Books
	ids    int
}

// CauseRandom causes one to three incidents of each kind in an empty store, in random tenants and under random names. start is the
// store's time, and advance moves it. Afterwards no number changes for several minutes.
func CauseRandom(t testing.TB, seed uint64, db store.Backend, start time.Time, advance func(time.Duration)) Books {
	t.Helper()
	n := &night{t: t, ctx: t.Context(), db: db, random: rand.New(rand.NewPCG(seed, 0))} //nolint:gosec // a test
	n.books = Books{Numbers: map[Account]Numbers{}, Lists: map[string]int{}}
	for _, name := range append([]string{"tick"}, randomJobs...) {
		n.register(name, "true")
	}
	n.addFlows()
	n.addOldMessages()
	n.addSchedules(start, advance)
	advance(RandomDuration/2 - time.Minute)
	n.addClaimedJobs()
	n.addTriedEffects()
	advance(time.Minute)
	n.addUntriedJobs()
	n.addUntriedEffects(start)
	n.addNewMessages()
	n.addObservers()
	return n.books
}

// sometimes causes an incident one to three times, each with a new id.
func (n *night) sometimes(incident func(id string)) {
	for range 1 + n.random.IntN(3) {
		n.ids++
		incident(fmt.Sprint("id-", n.ids))
	}
}

func (n *night) pick(names ...string) string { return names[n.random.IntN(len(names))] }

func (n *night) check(_ any, err error) {
	n.t.Helper()
	require.NoError(n.t, err)
}

func namespaceOf(tenant string) countersign.Namespace {
	return countersign.Namespace{EventStore: "shop", Name: tenant}
}

func (n *night) register(name, schema string) {
	n.check(n.db.RegisterTriggers(n.ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: name, Schema: []byte(schema)}}}))
}

func (n *night) addFlows() {
	renew := flow.Define[string, string]("renew", flow.Options{})
	start := func(id, input string) Account {
		account := Account{ops.TriggerPlace, "countersign.flow:renew", n.pick(randomTenants...)}
		n.check(renew.Start(n.ctx, n.db, input, &occurrence.RecordOptions{ID: id, Scope: namespaceOf(account.Tenant).Scope()}))
		return account
	}
	n.sometimes(func(id string) { n.books.Add(start(id, "panic"), stuck, "", "waiting", "held") })
	n.sometimes(func(id string) {
		n.books.Add(start(id, "call"), Numbers{}, "", "waiting", "in_doubt")
		n.books.Add(Account{Kind: ops.GatePlace, Name: "countersign.call"}, stuck, "", "effect_indeterminate")
	})
	worker := occurrence.NewWorker(n.db, countersign.Scope{EventStore: "shop"}, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	renew.Handle(worker, func(f *flow.Run, input string) (string, error) {
		if input == "panic" {
			panic("no price")
		}
		return flow.Call(f, "charge", func(context.Context, string) (string, error) { return "", errors.New("reset") }, nil)
	})
	n.check(worker.RunDue(n.ctx))
}

// addSchedules takes half of the night. Each schedule has one tick in it.
func (n *night) addSchedules(start time.Time, advance func(time.Duration)) {
	set := func(tickAfter time.Duration) func(string) Account {
		tick := start.Add(tickAfter).UTC()
		return func(id string) Account {
			account := Account{ops.SchedulePlace, id, n.pick(randomTenants...)}
			schedule := occurrence.Schedule{ID: id, Trigger: "tick", Cron: fmt.Sprintf("%d %d * * *", tick.Minute(), tick.Hour()), Payload: []byte("1")}
			n.check(nil, n.db.SetSchedule(n.ctx, occurrence.SetSchedule{Scope: namespaceOf(account.Tenant).Scope(), Schedule: schedule}))
			return account
		}
	}
	early, late := set(RandomDuration/4), set(3*RandomDuration/4)
	n.sometimes(func(id string) { n.books.Add(early(id), stuck, "", "failing") })
	n.sometimes(func(id string) { n.books.Add(late(id), backlogged, "", "active") })
	n.register("tick", `{"type": "string"}`)
	advance(RandomDuration / 2)
	for _, tenant := range randomTenants {
		n.check(n.db.TickSchedules(n.ctx, namespaceOf(tenant).Scope()))
	}
}

// record records a job of a random kind in a random tenant.
func (n *night) record(id string, r occurrence.Record) Account {
	account := Account{ops.TriggerPlace, n.pick(randomJobs...), n.pick(randomTenants...)}
	n.recordIn(account, id, r)
	return account
}

func (n *night) recordIn(account Account, id string, r occurrence.Record) {
	r.Trigger = account.Name
	r.IdempotencyID = id
	r.Payload = []byte("1")
	n.check(occurrence.NewClient(n.db, namespaceOf(account.Tenant).Scope()).Record(n.ctx, r))
}

// addClaimedJobs leaves no job due until the clock moves, so each claim gets the job that was just recorded.
func (n *night) addClaimedJobs() {
	const soon = 30 * time.Second
	claim := func(id string, lease time.Duration) (Account, occurrence.Lease) {
		account := n.record(id, occurrence.Record{})
		scope := namespaceOf(account.Tenant).Scope()
		n.check(n.db.ConfigureTrigger(n.ctx, occurrence.ConfigureTrigger{Scope: scope, Trigger: account.Name, LiveLeases: 100}))
		claimed, err := n.db.ClaimOccurrences(n.ctx, occurrence.ClaimOccurrences{Scope: scope, Triggers: []string{account.Name}, Worker: "w", Lease: lease})
		require.NoError(n.t, err)
		require.Len(n.t, claimed, 1)
		return account, claimed[0].Lease
	}
	fail := func(id string, req occurrence.FailOccurrence) Account {
		account, lease := claim(id, 0)
		req.Scope = namespaceOf(account.Tenant).Scope()
		req.Lease = lease
		req.Error = "HTTP 401"
		n.check(n.db.FailOccurrence(n.ctx, req))
		return account
	}
	n.sometimes(func(id string) {
		account, _ := claim(id, occurrence.MaxLease)
		n.books.Add(account, running, "claimed", "running")
	})
	n.sometimes(func(id string) {
		account, _ := claim(id, soon)
		n.books.Add(account, backlogged, "claimed", "waiting", "abandoned")
	})
	for _, delay := range []time.Duration{soon, day} {
		n.sometimes(func(id string) {
			n.books.Add(fail(id, occurrence.FailOccurrence{Delay: delay}), failing, "waiting", "retrying")
		})
	}
	n.sometimes(func(id string) {
		n.books.Add(fail(id, occurrence.FailOccurrence{Never: true}), stuck, "", "quarantined")
	})
	n.sometimes(func(id string) {
		n.books.Add(fail(id, occurrence.FailOccurrence{Hold: true}), stuck, "", "waiting", "held")
	})
}

func (n *night) addUntriedJobs() {
	n.sometimes(func(id string) {
		n.books.Add(n.record(id, occurrence.Record{NotBefore: time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)}), Numbers{}, "waiting", "scheduled")
	})
	n.sometimes(func(id string) {
		account := n.record(id, occurrence.Record{OrderKey: id})
		n.books.Add(account, backlogged, "waiting", "due")
		n.recordIn(account, id+"-next", occurrence.Record{OrderKey: id})
		n.books.Add(account, backlogged, "waiting", "behind_order_key")
	})
}

// commit stores outbox messages of a random kind, whose owner is new.
func (n *night) commit(owner string, count int, notBefore time.Time) Account {
	account := Account{Kind: ops.RelayPlace, Name: n.pick("mail", "stock")}
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	commit := durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload), Tenant: n.pick(randomTenants...)}
	for i := range count {
		commit.Effects = append(commit.Effects, durable.Intent{ID: fmt.Sprint("e", i), Kind: account.Name, Payload: payload, NotBefore: notBefore})
	}
	n.check(n.db.CommitOwner(n.ctx, commit))
	return account
}

func (n *night) addTriedEffects() {
	fail := func(id string, count int, req relay.SettleEffects) Account {
		account := n.commit(id, count, time.Time{})
		claimed, err := n.db.ClaimEffects(n.ctx, relay.ClaimEffects{Relay: "r"})
		require.NoError(n.t, err)
		require.Len(n.t, claimed, 1)
		req.Lease = claimed[0].Lease
		req.Failed = "e0"
		req.Error = "connection refused"
		n.check(n.db.SettleEffects(n.ctx, req))
		return account
	}
	n.sometimes(func(id string) { n.books.Add(fail(id, 1, relay.SettleEffects{Park: true}), stuck, "", "parked") })
	n.sometimes(func(id string) {
		account := fail(id, 2, relay.SettleEffects{})
		n.books.Add(account, failing, "pending", "retrying")
		n.books.Add(account, backlogged, "pending")
	})
}

func (n *night) addUntriedEffects(start time.Time) {
	n.sometimes(func(id string) { n.books.Add(n.commit(id, 1, time.Time{}), backlogged, "pending") })
	n.sometimes(func(id string) { n.books.Add(n.commit(id, 1, start.Add(day)), Numbers{}, "pending") })
}

func (n *night) pickGate() Account {
	return Account{Kind: ops.GatePlace, Name: n.pick("orders", "returns")}
}

// admit lets a random gate begin an attempt, and record some steps.
func (n *night) admit(id string, steps ...ack.Step) Account {
	return n.admitAt(n.pickGate(), id, steps...)
}

func (n *night) admitAt(account Account, id string, steps ...ack.Step) Account {
	key := account.Name + ":" + id
	terms := ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: 20 * time.Minute}
	n.check(n.db.AdmitDelivery(n.ctx, ack.AdmitDelivery{Key: key, Delivery: id, Owner: "w", Attempt: id, Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms}))
	if len(steps) > 0 {
		n.check(n.db.RecordEvidence(n.ctx, ack.RecordEvidence{Key: key, Owner: "w", FencingVersion: 1, Steps: steps}))
	}
	return account
}

// failMessage lets a random handler of ack.Once fail.
func (n *night) failMessage(id string, attempts int) Account {
	account := n.pickGate()
	for range attempts {
		n.check(port.Of(n.db).Letters().CountFailure(n.ctx, deadletter.Message{Handler: account.Name, ID: id}, "no such column"))
	}
	return account
}

var (
	denied    = ack.Step{Event: ack.Denied, Value: "no"}
	evidenced = ack.Step{Event: ack.Evidenced, Value: "charge"}
	giveBack  = ack.Step{Event: ack.GiveBack}
)

// addOldMessages adds those that the night makes stuck.
func (n *night) addOldMessages() {
	n.sometimes(func(id string) { n.books.Add(n.admit(id, denied, giveBack), stuck, "") })
	n.sometimes(func(id string) { n.books.Add(n.admit(id), stuck, "", "effect_indeterminate") })
	n.sometimes(func(id string) { n.books.Add(n.admit(id, evidenced, giveBack), stuck, "", "effect_confirmed") })
	n.sometimes(func(id string) { n.books.Add(n.failMessage(id, 1), Numbers{Failing: 1, Stuck: 1}, "", "failing") })
}

func (n *night) addNewMessages() {
	n.sometimes(func(id string) { n.books.Add(n.admit(id), running, "running") })
	n.sometimes(func(id string) { n.books.Add(n.admit(id, evidenced), running, "running") })
	n.sometimes(func(id string) { n.books.Add(n.admit(id, denied, giveBack), backlogged, "waiting") })
	n.sometimes(func(id string) {
		n.books.Add(n.admit(id, evidenced, giveBack), backlogged, "", "waiting", "effect_confirmed")
	})
	n.sometimes(func(id string) {
		n.books.Add(n.admit(id, ack.Step{Event: ack.GiveUp, Value: "no"}), Numbers{}, "terminal_failure")
	})
	n.sometimes(func(id string) { n.books.Add(n.failMessage(id, 9), failing, "waiting", "failing") })
	n.sometimes(func(id string) { n.books.Add(n.failMessage(id, 10), Numbers{Failing: 1, Stuck: 1}, "", "failing") })
	n.addRefusals()
}

// addRefusals adds refused messages. Those that are handled later count for nothing.
func (n *night) addRefusals() {
	payload, other := deadletter.Sum{1}, deadletter.Sum{2}
	refuse := func(id string) Account {
		account := n.pickGate()
		n.check(n.db.AdmitDelivery(n.ctx, ack.AdmitDelivery{Key: account.Name + ":" + id, Delivery: id, Malformed: "no such column", Refusal: ack.Exhausted}))
		return account
	}
	keepLetter := func(id string) Account {
		account := refuse(id)
		origin := deadletter.Origin{Key: account.Name + ":" + id, MessageID: id, Delivery: id, Handler: account.Name, PayloadSum: payload}
		n.check(port.Of(n.db).Letters().KeepLetter(n.ctx, deadletter.Letter{Origin: origin, Content: deadletter.Content{Body: []byte("{}")}}))
		return account
	}
	answer := func(account Account, id string, body deadletter.Sum) Account {
		n.check(nil, store.Atomically(n.ctx, n.db, func(ctx context.Context, tx store.Backend) error {
			return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: once.Key{Handler: account.Name, ID: id, BodySum: body}, Answer: []byte("1")})
		}))
		return account
	}
	n.sometimes(func(id string) {
		account := keepLetter(id)
		n.books.Add(account, stuck, "", "refused", "dead_letter")
		n.books.Replayable = append(n.books.Replayable, account)
	})
	n.sometimes(func(id string) {
		n.books.Add(answer(keepLetter(id), id, other), Numbers{}, "", "refused", "dead_letter")
	})
	n.sometimes(func(id string) { answer(keepLetter(id), id, payload) })
	n.sometimes(func(id string) { answer(refuse("urn:"+id), "urn:"+id, payload) })
	n.sometimes(func(id string) {
		n.admitAt(refuse(id), id, evidenced, ack.Step{Event: ack.LocalCommitted, Value: "row"}, ack.Step{Event: ack.Acknowledging})
	})
}

// addObservers gives each tenant an observer that has failed at some events, and has not come to the others.
func (n *night) addObservers() {
	n.check(n.db.RegisterEventTypes(n.ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "paid", Schema: []byte("true")}}}))
	for _, tenant := range randomTenants {
		account := Account{ops.ObserverPlace, "mailer", tenant}
		key := eventlog.ObserverKey{Sequence: eventlog.Log(namespaceOf(tenant)), Name: account.Name}
		var events []eventlog.Event
		var retrying, quarantined []eventlog.PartitionProgress
		add := func(source string) eventlog.PartitionProgress {
			events = append(events, eventlog.Event{Type: "paid", Source: source, Content: []byte("1")})
			return eventlog.PartitionProgress{Source: source, From: uint64(len(events)) - 1, Failed: true, Error: "no address"}
		}
		n.sometimes(func(id string) {
			retrying = append(retrying, add(id))
			n.books.Add(account, Numbers{Failing: 1}, "", "retrying")
		})
		if tenant == randomTenants[0] { // it takes many attempts
			n.sometimes(func(id string) {
				quarantined = append(quarantined, add(id))
				n.books.Add(account, stuck, "", "quarantined")
			})
		}
		save := eventlog.SaveObserver{Key: key, Next: uint64(len(events)), Partitions: append(retrying, quarantined...)}
		n.sometimes(func(id string) {
			add(id)
			n.books.Add(account, backlogged)
		})
		n.check(n.db.AppendEvents(n.ctx, eventlog.AppendEvents{Sequence: key.Sequence, Events: events}))
		state, err := n.db.ClaimObserver(n.ctx, eventlog.ClaimObserver{Key: key, Holder: "h"})
		require.NoError(n.t, err)
		tail, err := n.db.ReadTail(n.ctx, eventlog.ReadTail{Sequence: key.Sequence})
		require.NoError(n.t, err)
		save.Fence = state.Fence
		save.Incarnation = tail.Incarnation
		for attempt := 0; attempt <= eventlog.MaxRetries && len(save.Partitions) > 0; attempt++ {
			n.check(n.db.SaveObserver(n.ctx, save))
			save.Partitions = quarantined
		}
	}
}
