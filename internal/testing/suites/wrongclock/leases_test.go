package wrongclock

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// settled is longer than any repair waits.
const settled = 12 * time.Minute

var mail = occurrence.Define[string]("mail", occurrence.JobOptions{})

func (w *world) record(id string, delay time.Duration) {
	_, err := mail.Record(w.Context(), w.db, "", &occurrence.RecordOptions{ID: id, Delay: delay})
	require.NoError(w, err)
}

func (w *world) claim() (claimed []occurrence.Claimed, ids []string) {
	claimed, err := w.db.ClaimOccurrences(w.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Max: 10, Lease: occurrence.MaxLease})
	require.NoError(w, err)
	for _, job := range claimed {
		ids = append(ids, job.IdempotencyID)
	}
	return claimed, ids
}

func TestLeasesAndRetriesOfJobsComeBack(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		inWorld(t, fmt.Sprint("restart ", restarts), func(w *world) {
			w.Advance(year)
			for _, id := range []string{"crashed", "failed", "slow", "held"} {
				w.record(id, 0)
			}
			w.record("delayed", time.Minute)
			_, err := w.db.ConfigureTrigger(w.Context(), occurrence.ConfigureTrigger{Scope: countersign.DefaultScope(), Trigger: "mail", LiveLeases: 10})
			require.NoError(w, err)
			claimed, _ := w.claim()
			require.Len(w, claimed, 4)
			for i, failure := range []occurrence.FailOccurrence{{}, {Delay: time.Hour}, {Hold: true}} {
				failure.Scope, failure.Lease, failure.Error = countersign.DefaultScope(), claimed[i+1].Lease, "down"
				_, err := w.db.FailOccurrence(w.Context(), failure)
				require.NoError(w, err)
			}
			w.Advance(-year)
			if restarts {
				w.restart()
			}
			for _, step := range []struct {
				passed time.Duration
				want   []string
			}{{0, nil}, {5 * time.Minute, nil}, {settled, []string{"crashed", "failed", "held"}}, {30 * time.Minute, nil}, {30 * time.Minute, []string{"slow"}}} {
				w.Advance(step.passed)
				claimed, ids := w.claim()
				require.ElementsMatch(w, step.want, ids)
				for _, job := range claimed {
					require.NoError(w, job.Complete(w.Context(), w.db))
				}
			}
			assert.Empty(w, w.verify())
		})
	}
}

func TestOrdinaryJobsHideNothingFromTheRepair(t *testing.T) {
	for _, triggers := range []int{0, 40} { // a small scope and a large one
		inWorld(t, fmt.Sprint(triggers, " other triggers"), func(w *world) {
			for n := range triggers {
				other := occurrence.Define[string](fmt.Sprint("other", n), occurrence.JobOptions{})
				_, err := other.Record(w.Context(), w.db, "", &occurrence.RecordOptions{Delay: 3 * year})
				require.NoError(w, err)
			}
			w.Advance(year)
			w.record("failed", 0)
			claimed, _ := w.claim()
			require.Len(w, claimed, 1)
			_, err := w.db.FailOccurrence(w.Context(), occurrence.FailOccurrence{Scope: claimed[0].Scope, Lease: claimed[0].Lease, Error: "down"})
			require.NoError(w, err)
			w.Advance(-year)
			for _, delay := range []time.Duration{time.Hour, 30 * day, 2 * year} {
				w.record(delay.String(), delay)
			}
			w.restart()
			_, ids := w.claim()
			require.Empty(w, ids)
			w.Advance(settled)
			w.claim() // only now does the process look at all times
			w.Advance(settled)
			_, ids = w.claim()
			assert.Equal(w, []string{"failed"}, ids)
			assert.Empty(w, w.verify())
		})
	}
}

// The process has looked at all times before the jump, and does not look at the clock during it.
func TestJumpThatAProcessHasMissedIsRepairedWithinADay(t *testing.T) {
	w := newWorld(t)
	w.record("reminder", 30*day)
	w.claim()
	w.Advance(settled)
	w.claim()
	survivor := w.db
	w.restart()
	w.Advance(year)
	claimed, _ := w.claim()
	require.Len(w, claimed, 1)
	_, err := w.db.FailOccurrence(w.Context(), occurrence.FailOccurrence{Scope: claimed[0].Scope, Lease: claimed[0].Lease, Error: "down"})
	require.NoError(w, err)
	w.Advance(-year)
	w.record("later", 30*day)
	w.db = survivor
	w.Advance(day)
	w.claim()
	w.Advance(settled)
	_, ids := w.claim()
	assert.Equal(w, []string{"reminder"}, ids)
}

// The repair is due, and its poll is the first one to see that the clock is behind.
func TestRepairEndsNoLeaseAfterASecondJump(t *testing.T) {
	w := newWorld(t)
	w.Advance(year)
	w.record("first", 0)
	claimed, _ := w.claim()
	require.NoError(w, claimed[0].Complete(w.Context(), w.db))
	w.Advance(-year)
	w.claim()
	w.Advance(settled)
	w.record("running", 0)
	_, ids := w.claim()
	require.Len(w, ids, 1)
	w.Advance(-year)
	_, ids = w.claim()
	assert.Empty(w, ids)
}

func TestClockThatIsBehindEndsNoLease(t *testing.T) {
	w := newWorld(t)
	w.record("running", 0)
	_, ids := w.claim()
	require.Len(w, ids, 1)
	require.NoError(w, w.claimObserver("first"))
	w.send("k")
	require.Len(w, w.claimEffects(), 1)
	require.NoError(w, w.reserve("first"))
	for _, passed := range []time.Duration{-year, time.Second, year} {
		w.Advance(passed)
		_, ids := w.claim()
		assert.Empty(w, ids)
		assert.ErrorAs(w, w.claimObserver("second"), new(*eventlog.ObserverHeldError))
		assert.Empty(w, w.claimEffects())
		assert.ErrorAs(w, w.reserve("second"), new(*ack.ReservedError))
	}
}

func (w *world) send(key string) {
	require.NoError(w, relay.Send(w.Context(), w.db, relay.Message{Kind: "placed", Key: key}))
}

func (w *world) claimEffects() []relay.Claimed {
	claimed, err := w.db.ClaimEffects(w.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(w, err)
	return claimed
}

func TestLeasesAndPausesOfRelaysComeBack(t *testing.T) {
	w := newWorld(t)
	w.Advance(year)
	w.send("crashed")
	require.Len(w, w.claimEffects(), 1)
	w.send("failed")
	claimed := w.claimEffects()[0]
	_, err := w.db.SettleEffects(w.Context(), relay.SettleEffects{Lease: claimed.Lease, Failed: claimed.Publications[0].Effect.ID, Error: "down"})
	require.NoError(w, err)
	w.Advance(-year)
	w.restart()
	require.Empty(w, w.claimEffects())
	w.Advance(settled)
	assert.Len(w, append(w.claimEffects(), w.claimEffects()...), 2)
	assert.Empty(w, w.verify())
}

func TestTimersHideNoMessageFromTheFuture(t *testing.T) {
	w := newWorld(t)
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	commit := durable.Commit{Owner: "timers", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload)}
	for n := range 30 {
		commit.Effects = append(commit.Effects, durable.Intent{ID: fmt.Sprint(n), Kind: "placed", Payload: payload, NotBefore: w.Now().Add(2 * day)})
	}
	w.Advance(year)
	require.Empty(w, w.claimEffects())
	w.send("k")
	w.Advance(-year)
	_, err := w.db.CommitOwner(w.Context(), commit)
	require.NoError(w, err)
	assert.Len(w, w.claimEffects(), 1)
}

var mailer = eventlog.ObserverKey{Sequence: eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"}), Name: "mailer"}

func (w *world) claimObserver(holder string) error {
	_, err := w.db.ClaimObserver(w.Context(), eventlog.ClaimObserver{Key: mailer, Holder: holder})
	return err
}

func TestLeaseAndRetriesOfAnObserverComeBack(t *testing.T) {
	w := newWorld(t)
	_, err := w.db.RegisterEventTypes(w.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "bought", Schema: []byte("true")}}})
	require.NoError(w, err)
	w.Advance(year)
	state, err := w.db.ClaimObserver(w.Context(), eventlog.ClaimObserver{Key: mailer, Holder: "crashed"})
	require.NoError(w, err)
	_, err = w.db.AppendEvents(w.Context(), eventlog.AppendEvents{Sequence: mailer.Sequence, Events: []eventlog.Event{{Type: "bought", Source: "ann", Content: []byte("1")}}})
	require.NoError(w, err)
	failed := []eventlog.PartitionProgress{{Source: "ann", Failed: true, Error: "down"}}
	_, err = w.db.SaveObserver(w.Context(), eventlog.SaveObserver{Key: mailer, Fence: state.Fence, Next: 1, Partitions: failed})
	require.NoError(w, err)
	w.Advance(-year)
	require.ErrorAs(w, w.claimObserver("next"), new(*eventlog.ObserverHeldError))
	w.Advance(settled)
	require.NoError(w, w.claimObserver("next"))
	due, err := w.db.ReadPartitions(w.Context(), eventlog.ReadPartitions{Key: mailer, Due: true})
	require.NoError(w, err)
	assert.Len(w, due, 1)
}

var terms = ack.Terms{Version: 1, Effect: ack.ExternalWithKey, Lease: time.Minute, ProviderWindow: day}

func (w *world) reserve(owner string) error {
	_, err := w.db.AdmitDelivery(w.Context(), ack.AdmitDelivery{Delivery: "d", Key: "pay:1", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms})
	require.NoError(w, err)
	_, err = w.db.RecordEvidence(w.Context(), ack.RecordEvidence{Key: "pay:1", Owner: owner, Steps: []ack.Step{{Event: ack.Reserve}}})
	return err
}

func TestReservationOfAMessageEnds(t *testing.T) {
	w := newWorld(t)
	w.Advance(year)
	require.NoError(w, w.reserve("crashed"))
	w.Advance(-year)
	require.ErrorAs(w, w.reserve("next"), new(*ack.ReservedError))
	w.Advance(terms.Lease)
	assert.NoError(w, w.reserve("next"))
}

func TestScheduleInALargeScopeGoesOn(t *testing.T) {
	w := newWorld(t)
	const schedules = 40 // more than are all read at each look
	for n := range schedules {
		require.NoError(w, mail.Schedule(w.Context(), w.db, "@hourly", "", &occurrence.ScheduleOptions{ID: fmt.Sprint(n)}))
	}
	for _, passed := range []time.Duration{year, -year, time.Hour, time.Hour} {
		w.Advance(passed)
		_, err := w.db.TickSchedules(w.Context(), countersign.DefaultScope())
		require.NoError(w, err)
	}
	status, err := w.db.ReadQueue(w.Context(), countersign.DefaultScope())
	require.NoError(w, err)
	assert.EqualValues(w, 3*schedules, status[0].Counts[occurrence.Waiting])
}
