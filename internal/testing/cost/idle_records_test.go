package cost_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strconv"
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
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

// This file adds the records that wait or have ended, which are the rows of the table in idle_test.go.

const (
	month       = 30 * 24 * time.Hour
	idleHandler = "orders"   // of the consumer
	idleGate    = "payments" // the scope of the gate
)

var (
	reminderJob = occurrence.Define[int]("reminder", occurrence.JobOptions{})
	firstJob    = occurrence.Define[int]("first", occurrence.JobOptions{})
	orphanJob   = occurrence.Define[int]("orphan", occurrence.JobOptions{}) // no worker handles it
)

// An addRecords adds n records of one sort to an empty store.
type addRecords func(t testing.TB, s engine.Store, n int)

// longAgo lets two hours pass after the records were added, which takes them out of the overview's last hour and of
// the alerts. It needs a synctest bubble.
func longAgo(add addRecords) addRecords {
	return func(t testing.TB, s engine.Store, n int) {
		add(t, s, n)
		time.Sleep(2 * time.Hour)
	}
}

// A transactor gives a store of the engine the method that package once needs.
type transactor struct{ engine.Store }

func (s transactor) InTx(ctx context.Context, body func(context.Context, engine.Tx) error) error {
	return engine.InTx(ctx, s.Store, body)
}

func recordedJobs(kind *occurrence.Job[int], o occurrence.RecordOptions) addRecords {
	return func(t testing.TB, s engine.Store, n int) {
		for left := n; left > 0; left -= occurrence.MaxRecords {
			require.NoError(t, errorOf(kind.RecordAll(t.Context(), s, make([]int, min(left, occurrence.MaxRecords)), &o)))
		}
	}
}

func addPausedJobs(t testing.TB, s engine.Store, n int) {
	recordedJobs(reminderJob, occurrence.RecordOptions{})(t, s, n)
	pause := occurrence.ConfigureTrigger{
		Scope: countersign.DefaultScope(), Trigger: reminderJob.Trigger(), Pause: true, Operator: "ann", Reason: "a test",
	}
	require.NoError(t, errorOf(s.ConfigureTrigger(t.Context(), pause)))
}

// addBlockedJobs adds due jobs behind one with the same order key, which waits for its next attempt.
func addBlockedJobs(t testing.TB, s engine.Store, n int) {
	recordedJobs(reminderJob, occurrence.RecordOptions{OrderKey: "customer"})(t, s, n)
	claimed, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w"})
	require.NoError(t, err)
	require.NoError(t, failing(occurrence.FailOccurrence{Delay: 24 * time.Hour})(t.Context(), s, claimed[0]))
}

func keepRunning(context.Context, occurrence.Queue, occurrence.Claimed) error { return nil }

func failing(how occurrence.FailOccurrence) jobEnd {
	return func(ctx context.Context, s occurrence.Queue, job occurrence.Claimed) error {
		req := how
		req.Scope, req.Lease, req.Error = job.Scope, job.Lease, "the provider is down"
		return errorOf(s.FailOccurrence(ctx, req))
	}
}

func claimedJobs(kind *occurrence.Job[int], end jobEnd) addRecords {
	return func(t testing.TB, s engine.Store, n int) {
		recordedJobs(kind, occurrence.RecordOptions{})(t, s, n)
		unlimited := occurrence.ConfigureTrigger{Scope: countersign.DefaultScope(), Trigger: kind.Trigger(), LiveLeases: occurrence.Unlimited}
		require.NoError(t, errorOf(s.ConfigureTrigger(t.Context(), unlimited)))
		claim := occurrence.ClaimOccurrences{
			Scope: countersign.DefaultScope(), Worker: "w", Max: occurrence.MaxClaims, Lease: occurrence.MaxLease,
		}
		for left := n; left > 0; {
			claimed, err := s.ClaimOccurrences(t.Context(), claim)
			require.NoError(t, err)
			require.NotEmpty(t, claimed)
			concurrently(t, 0, len(claimed), func(i int) error { return end(t.Context(), s, claimed[i]) })
			left -= len(claimed)
		}
	}
}

func flowsThat(body func(f *flow.Run, i int) (int, error)) addRecords {
	return func(t testing.TB, s engine.Store, n int) { addFlows(t, s, n, body) }
}

func sleep(f *flow.Run, _ int) (int, error) { return 0, flow.Sleep(f, "pause", month) }

func awaitSignal(f *flow.Run, _ int) (int, error) {
	return flow.NewSignal[int]("settled").Await(f, "settlement", 0)
}

func complete(*flow.Run, int) (int, error) { return 0, nil }

func distantJob(trigger string) occurrence.Record {
	return occurrence.Record{Trigger: trigger, IdempotencyID: "0", Payload: []byte("0"), NotBefore: time.Now().Add(month)}
}

// addDormantTenants gives each tenant a job for next month.
func addDormantTenants(t testing.TB, s engine.Store, n int) {
	registerTriggers(t, s, "t")
	concurrently(t, 0, n, func(i int) error { return record(t.Context(), s, tenant(i).Scope(), distantJob("t")) })
}

// addDormantKinds gives each job kind a job for next month.
func addDormantKinds(t testing.TB, s engine.Store, n int) {
	concurrently(t, 0, n, func(i int) error {
		kind := occurrence.Define[int](fmt.Sprint("kind-", i), occurrence.JobOptions{})
		return errorOf(kind.Record(t.Context(), s, 0, &occurrence.RecordOptions{Delay: month}))
	})
}

// addSchedules adds schedules that tick once a year, about half a year from now. Their payload is an id.
func addSchedules(t testing.TB, s engine.Store, n int) {
	cron := fmt.Sprintf("0 8 1 %d *", time.Now().AddDate(0, 6, 0).Month())
	concurrently(t, 0, n, func(i int) error {
		return reminderJob.Schedule(t.Context(), s, cron, i, &occurrence.ScheduleOptions{ID: fmt.Sprint("customer-", i)})
	})
}

// addLimitKeys adds keys of a named limit, each with values of its own.
func addLimitKeys(t testing.TB, s engine.Store, n int) {
	registerTriggers(t, s, "hook")
	endpoint := occurrence.LimitDefinition{Name: "endpoint", LimitOptions: occurrence.LimitOptions{Concurrency: 1, PerKey: true}}
	require.NoError(t, errorOf(s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
		Scope: shop.Scope(), Worker: "w", Triggers: []string{"hook"}, Limits: map[string][]occurrence.LimitDefinition{"hook": {endpoint}},
	})))
	concurrently(t, 0, n, func(i int) error {
		key := occurrence.ConfigureLimitKey{EventStore: shop.EventStore, Limit: "endpoint", Key: strconv.Itoa(i), Concurrency: 2}
		return s.ConfigureLimitKey(t.Context(), key)
	})
}

// addTimers gives each of n owners a timer for next month.
func addTimers(t testing.TB, s engine.Store, n int) {
	concurrently(t, 0, n, func(i int) error {
		c := commitOf(fmt.Sprint("subscription-", i), 0, 1)
		c.Effects[0].Kind = "renew"
		c.Effects[0].NotBefore = time.Now().Add(month)
		return errorOf(s.CommitOwner(t.Context(), c))
	})
}

// settledMessages adds outbox messages with keys of their own. Each is published, unless the settlement has an error.
func settledMessages(how relay.SettleEffects) addRecords {
	return func(t testing.TB, s engine.Store, n int) {
		concurrently(t, 0, n, func(i int) error {
			return relay.Send(t.Context(), s, relay.Message{Kind: "mail", Key: strconv.Itoa(i), Payload: []byte("{}")})
		})
		for left := n; left > 0; {
			claimed, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 100})
			require.NoError(t, err)
			require.NotEmpty(t, claimed)
			concurrently(t, 0, len(claimed), func(i int) error {
				req, id := how, claimed[i].Publications[0].Effect.ID
				req.Lease = claimed[i].Lease
				if how.Error == "" {
					req.Results = []relay.Result{{EffectID: id, Outcome: durable.Applied}}
				} else {
					req.Failed = id
				}
				return errorOf(s.SettleEffects(t.Context(), req))
			})
			left -= len(claimed)
		}
	}
}

func addEvents(t testing.TB, s engine.Store, n int) {
	types := []eventlog.EventType{{ID: "t", Schema: []byte("true")}}
	require.NoError(t, errorOf(s.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: types})))
	concurrently(t, 0, n, func(i int) error {
		events := []eventlog.Event{{Type: "t", Source: strconv.Itoa(i), Content: []byte("{}")}}
		return errorOf(s.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: eventlog.Log(shop), Events: events}))
	})
}

// addAnswers answers the messages that [addLetters] refuses.
func addAnswers(t testing.TB, s engine.Store, n int) {
	for i := range n {
		m := once.Message{Handler: idleHandler, ID: strconv.Itoa(i), Body: []byte("{}"), PublishedNow: true}
		require.NoError(t, errorOf(once.Do(t.Context(), transactor{s}, m, func(context.Context, engine.Tx) (int, error) { return i, nil })))
	}
}

func letterOf(i int) deadletter.Letter {
	id, body := strconv.Itoa(i), []byte("{}")
	origin := deadletter.Origin{Key: idleHandler + ":" + id, MessageID: id, Handler: idleHandler, Delivery: id, PayloadSum: sha256.Sum256(body)}
	return deadletter.Letter{Origin: origin, Content: deadletter.Content{Body: body}}
}

// addLetters adds the dead letters of messages that have used up their attempts.
func addLetters(t testing.TB, s engine.Store, n int) {
	concurrently(t, 0, n, func(i int) error {
		letter := letterOf(i)
		refusal := ack.AdmitDelivery{Key: letter.Key, Delivery: letter.Delivery, Malformed: "no stock", Refusal: ack.Exhausted}
		if _, err := s.AdmitDelivery(t.Context(), refusal); err != nil {
			return err
		}
		return errorOf(port.Of(s).Letters().KeepLetter(t.Context(), letter))
	})
}

func addHandledLetters(t testing.TB, s engine.Store, n int) {
	addLetters(t, s, n)
	addAnswers(t, s, n)
}

// addFailingMessages adds messages that their broker still delivers, each with a failure and a provisional letter.
func addFailingMessages(t testing.TB, s engine.Store, n int) {
	letters := port.Of(s).Letters()
	concurrently(t, 0, n, func(i int) error {
		letter := letterOf(i)
		letter.Provisional = true
		if _, err := letters.CountFailure(t.Context(), deadletter.Message{Handler: idleHandler, ID: letter.MessageID}, "no stock"); err != nil {
			return err
		}
		return errorOf(letters.KeepLetter(t.Context(), letter))
	})
}

var (
	paid     = []ack.Step{{Event: ack.Evidenced, Value: "e"}, {Event: ack.LocalCommitted, Value: "r"}, {Event: ack.Acknowledging}}
	doubtful = []ack.Step{{Event: ack.ResponseLost}, {Event: ack.GiveBack}}
	waiting  = []ack.Step{{Event: ack.GiveBack}}
)

// gateRecords adds records of a scope that have taken some steps.
func gateRecords(scope string, steps []ack.Step) addRecords {
	return func(t testing.TB, s engine.Store, n int) {
		concurrently(t, 0, n, func(i int) error {
			id := strconv.Itoa(i)
			admitted, err := s.AdmitDelivery(t.Context(), ack.AdmitDelivery{
				Key: scope + ":" + id, Delivery: id, Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1, id)},
				Terms: ack.Terms{Version: 1, Effect: ack.ExternalWithKey, Lease: time.Minute, KeepFor: month},
			})
			if err != nil {
				return err
			}
			r := admitted.Record
			return errorOf(s.RecordEvidence(t.Context(), ack.RecordEvidence{Key: r.Key, Owner: r.Owner, FencingVersion: r.FencingVersion, Steps: steps}))
		})
	}
}
