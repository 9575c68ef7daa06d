package ops_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// kind defines a job kind with one attempt, which ends with failure.
func (s *flowShop) kind(name string, failure error) *occurrence.Job[string] {
	job := occurrence.Define[string](name, occurrence.JobOptions{Attempts: 1})
	job.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error { return failure })
	return job
}

func (s *flowShop) record(job *occurrence.Job[string], o occurrence.RecordOptions) countersign.Subject {
	s.t.Helper()
	recorded, err := job.Record(s.t.Context(), s.db, "", &o)
	require.NoError(s.t, err)
	return countersign.NewSubject(countersign.JobSubject, recorded.ID)
}

// family returns a handler whose flow "order-1" waits for a child, which waits for a grandchild that runs leaf.
func family(leaf func(s *flowShop, f *flow.Run) (string, error)) func(*flowShop, *flow.Run, string) (string, error) {
	return func(s *flowShop, f *flow.Run, input string) (string, error) {
		next, hasChild := map[string]string{"order-1": "middle", "middle": "leaf"}[input]
		if !hasChild {
			return leaf(s, f)
		}
		child, err := checkoutFlow.StartChild(f, next, next)
		if err != nil {
			return "", err
		}
		return child.Wait(f, "wait")
	}
}

func TestRejectedOutboxMessageDecidesByItsKeyOrItsID(t *testing.T) {
	for name, m := range map[string]relay.Message{
		"key": {Kind: "paid", Key: "completes"}, "id": {Kind: "paid", Key: "other", ID: "completes"}, "id without a key": {Kind: "paid", ID: "completes"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFlowShop(t, byInput)
			s.start("completes")
			s.Advance(time.Hour)
			require.NoError(t, relay.Send(t.Context(), s.db, m))
			waiting := onlyVerdict(t, s.db, "completes")
			assert.Equal(t, "waiting", waiting.State)
			if name == "key" {
				assert.Contains(t, waiting.Text, "The outbox message paid with the key completes waits in the outbox for a relay.")
			}

			claimed, err := s.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
			require.NoError(t, err)
			rejected := relay.Result{EffectID: claimed[0].Publications[0].Effect.ID, Outcome: durable.Rejected, Reason: "no postcode"}
			_, err = s.db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Results: []relay.Result{rejected}})
			require.NoError(t, err)
			v := onlyVerdict(t, s.db, "completes")
			assert.Equal(t, "failed", v.State)
			assert.Contains(t, v.Text, "was rejected or skipped")
			message := countersign.NewSubject(countersign.EffectSubject, claimed[0].Owner, rejected.EffectID)
			assert.Contains(t, fmt.Sprint(show(t, s.db, message)), "no postcode")
		})
	}
}

func TestJobThatAFinishedGrandchildHasRecordedDecides(t *testing.T) {
	var label *occurrence.Job[string]
	s := newFlowShop(t, family(func(s *flowShop, f *flow.Run) (string, error) {
		return flow.Step(f, "print", func(ctx context.Context, _ string) (string, error) {
			_, err := label.Record(ctx, s.db, "", &occurrence.RecordOptions{ID: "label-9"})
			return "", err
		})
	}))
	label = s.kind("label", errors.New("no ink"))
	s.start("order-1")
	assert.Contains(t, onlyVerdict(t, s.db, "order-1").Text, "The job label label-9 is quarantined")
}

func TestPausedKindOfADescendantDecidesAndCanBeResumed(t *testing.T) {
	s := newFlowShop(t, family(func(_ *flowShop, f *flow.Run) (string, error) {
		child, err := partFlow.StartChild(f, "photo", "")
		if err != nil {
			return "", err
		}
		return child.Wait(f, "wait")
	}))
	_, err := partFlow.Start(t.Context(), s.db, "", nil) // so that the kind exists
	require.NoError(t, err)
	s.work()
	kind := locate(t, s.db, "part").Matches[0].Subject
	require.NoError(t, s.do(kind, ops.Decision{Action: ops.Pause}))
	s.start("order-1")
	story := locate(t, s.db, "order-1").Stories[0]
	assert.Equal(t, "paused", story.Verdict.State)
	assert.Contains(t, subjects(story.Items), kind)
}

func TestJobAheadInTheOrderKeyDecidesOnlyIfItIsStuck(t *testing.T) {
	for first, want := range map[string][2]string{
		"doubts": {"in_doubt", "The flow checkout completes waits behind an earlier job with its order key. The flow checkout doubts is in doubt"},
		"sleeps": {"waiting", "The flow checkout completes waits behind flow:checkout sleeps, an earlier job with its order key."},
	} {
		s := newFlowShop(t, byInput)
		for _, id := range []string{first, "completes"} {
			_, err := checkoutFlow.Start(t.Context(), s.db, id, &occurrence.RecordOptions{ID: id, OrderKey: "customer-7"})
			require.NoError(t, err)
		}
		s.work()
		v := onlyVerdict(t, s.db, "completes")
		assert.Equal(t, want[0], v.State)
		assert.Contains(t, v.Text, want[1])
	}
}

func TestFailedChildDecidesUnlessItsParentHasWaitedForIt(t *testing.T) {
	s := newFlowShop(t, func(s *flowShop, f *flow.Run, input string) (string, error) {
		if input == "fails" {
			return byInput(s, f, input)
		}
		child, err := checkoutFlow.StartChild(f, "express", "fails")
		if err != nil || input == "ignores" {
			return "", err
		}
		if _, err := child.Wait(f, "wait"); !errors.Is(err, errDeclined) {
			return "", err
		}
		return "by post", nil
	})
	s.start("handles")
	assert.Regexp(t, `^The flow checkout handles is done. The flow checkout express of .* has failed`, onlyVerdict(t, s.db, "handles").Text)
	s.start("ignores")
	assert.Equal(t, "failed", onlyVerdict(t, s.db, "ignores").State)
}

func TestReplacedJobsDoNotDecide(t *testing.T) {
	for _, times := range []int{3, 40} {
		s := newFlowShop(t, byInput)
		sync := s.kind("sync", nil)
		var jobs []countersign.Subject
		for range times {
			jobs = append(jobs, s.record(sync, occurrence.RecordOptions{UniqueKey: "order-1", Replace: true}))
		}
		s.work()
		v := onlyVerdict(t, s.db, "order-1")
		assert.Equal(t, "done", v.State)
		assert.Equal(t, jobs[times-1], v.Subject)
		assert.Contains(t, show(t, s.db, jobs[0]).Verdict.Text, "was replaced by a later job")
	}
}

func TestOnlyAJobThatWasCancelledBeforeItsTimeDoesNotDecide(t *testing.T) {
	s := newFlowShop(t, byInput)
	s.start("completes")
	reminder := s.record(s.kind("remind", nil), occurrence.RecordOptions{ID: "completes", Delay: time.Hour})
	require.NoError(t, s.do(reminder, ops.Decision{Action: ops.Cancel}))
	assert.Regexp(t, `^The flow checkout completes is done. The job remind completes was cancelled`, onlyVerdict(t, s.db, "completes").Text)
	assert.Equal(t, "cancelled", show(t, s.db, reminder).Verdict.State)

	require.NoError(t, s.do(s.record(s.kind("ship", nil), occurrence.RecordOptions{ID: "completes"}), ops.Decision{Action: ops.Cancel}))
	assert.Equal(t, "cancelled", locate(t, s.db, "completes").Stories[0].Verdict.State)
}

func TestWorstOfTooManyMatchesDecidesAndTheVerdictSaysThatItIsCut(t *testing.T) {
	s := newFlowShop(t, byInput)
	for n := range 30 {
		s.record(s.kind(fmt.Sprint("kind-", n), nil), occurrence.RecordOptions{ID: "order-1"})
	}
	s.record(s.kind("ship", errors.New("no address")), occurrence.RecordOptions{ID: "order-1"})
	s.work()
	assert.Regexp(t, `^The job ship order-1 is quarantined [^.]*\. Not all records that belong to it were looked at.$`, onlyVerdict(t, s.db, "order-1").Text)
}

func TestVerdictOfAnErasedJobSaysSo(t *testing.T) {
	s := newFlowShop(t, byInput)
	jobs := []countersign.Subject{
		s.start("completes"),
		s.record(s.kind("mail", nil), occurrence.RecordOptions{}),
		s.record(s.kind("ship", errors.New("no address")), occurrence.RecordOptions{}),
	}
	s.work()
	for _, job := range jobs {
		assert.NotEqual(t, "erased", show(t, s.db, job).Verdict.State)
		require.NoError(t, s.do(job, ops.Decision{Action: ops.Erase}))
		assert.Equal(t, "erased", show(t, s.db, job).Verdict.State)
	}
}

func TestKeyOfAnHTTPRequestWithACallerGivesItsVerdict(t *testing.T) {
	s := newFlowShop(t, byInput)
	ship := s.kind("ship", errors.New("no address"))
	handler := idempotency.Handler(s.db, func(w http.ResponseWriter, r *http.Request, tx *memory.Tx) error {
		if r.Header.Get("Idempotency-Key") == "declined" {
			w.WriteHeader(http.StatusPaymentRequired)
			return nil
		}
		_, err := ship.Record(r.Context(), tx, "", nil)
		return err
	}, idempotency.Options{Caller: func(*http.Request) string { return `ann "a" b` }, On4xx: idempotency.RollBackRows})
	for _, key := range []string{"declined", "accepted"} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/orders", nil)
		r.Header.Set("Idempotency-Key", key)
		handler.ServeHTTP(httptest.NewRecorder(), r)
	}
	s.work()
	assert.Equal(t, "quarantined", onlyVerdict(t, s.db, "accepted").State)
	declined := onlyVerdict(t, s.db, "declined")
	assert.Equal(t, "failed", declined.State)
	assert.Contains(t, declined.Text, "HTTP status 402")
	assert.Contains(t, locate(t, s.db, "decl").Note, "HTTP request")
}

func TestVerdictOfAFailingMessageAgreesWithStatus(t *testing.T) {
	for _, hasCopy := range []bool{false, true} {
		database := countersigntest.Memory(t)
		db := database.Open()
		letters := port.Of(db).Letters()
		fail := func() ops.Verdict {
			_, err := letters.CountFailure(t.Context(), deadletter.Message{Handler: "orders", ID: "order-1"}, "a bug")
			require.NoError(t, err)
			if hasCopy {
				origin := deadletter.Origin{Key: "orders:order-1", MessageID: "order-1", Delivery: "d", Handler: "orders", Reason: "a bug", Provisional: true}
				_, err = letters.KeepLetter(t.Context(), deadletter.Letter{Origin: origin})
				require.NoError(t, err)
			}
			return onlyVerdict(t, db, "order-1")
		}
		for range 9 {
			assert.Equal(t, "retrying", fail().State)
		}
		stuck := fail()
		assert.Contains(t, stuck.Text, "is stuck: it has failed 10 times")
		assert.True(t, stuck.NeedsAttention)

		database.Advance(2 * time.Hour)
		assert.Regexp(t, "has stopped coming|is a dead letter", onlyVerdict(t, db, "order-1").Text)
	}
}

func TestVerdictOfADeliveryThatHasStoppedComingNeedsAttention(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	terms := ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute}
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: "shop:order-1", Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms})
	require.NoError(t, err)
	steps := []ack.Step{{Event: ack.Denied, Value: "no"}, {Event: ack.GiveBack}}
	_, err = db.RecordEvidence(t.Context(), ack.RecordEvidence{Key: "shop:order-1", Owner: "w", FencingVersion: 1, Steps: steps})
	require.NoError(t, err)
	assert.False(t, onlyVerdict(t, db, "order-1").NeedsAttention)
	database.Advance(2 * time.Hour)
	assert.Equal(t, "The message shop:order-1 is not finished, and has stopped coming.", onlyVerdict(t, db, "order-1").Text)
	assert.True(t, onlyVerdict(t, db, "order-1").NeedsAttention)
}
