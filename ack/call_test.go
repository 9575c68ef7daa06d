package ack_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type bankPayment struct {
	ID    string
	Cents int
}

var (
	wholePayment  = bankPayment{ID: "ch_1", Cents: 500}
	errNoAnswer   = errors.New("timeout for card 4242")
	errBankIsAway = errors.New("the bank is away")
)

// A callTest has one job, whose handler calls a bank.
type callTest struct {
	*testing.T
	database *countersigntest.Database[*memory.Store]
	db       *memory.Store
	job      *occurrence.Job[int]
	id       string

	answer func() error // of the bank's next call
	keys   []string     // of all calls
	lookUp func(context.Context, string) (bankPayment, bool, error)

	result   bankPayment
	onGiveUp func(failed occurrence.Occurrence) error
}

func newCallTest(t *testing.T, attempts int, answer error) *callTest {
	c := &callTest{T: t, database: countersigntest.Memory(t), job: occurrence.Define[int]("pay", occurrence.JobOptions{Attempts: attempts})}
	c.answer = func() error { return answer }
	c.db = c.database.Open()
	recorded, err := c.job.Record(t.Context(), c.db, 1, nil)
	require.NoError(t, err)
	c.id = recorded.ID
	return c
}

func finding(found bool, err error) func(context.Context, string) (bankPayment, bool, error) {
	return func(context.Context, string) (bankPayment, bool, error) { return wholePayment, found, err }
}

func (c *callTest) pay(ctx context.Context, job occurrence.Claimed) (err error) {
	c.result, err = ack.Call(ctx, c.db, job, "charge", func(_ context.Context, key string) (bankPayment, error) {
		c.keys = append(c.keys, key)
		return wholePayment, c.answer()
	}, c.lookUp)
	return err
}

// after lets time pass, runs the job in a new process if it is due, and returns it.
func (c *callTest) after(d time.Duration, h occurrence.Handler) occurrence.Occurrence {
	c.Helper()
	c.database.Advance(d)
	w := occurrence.NewWorker(c.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	c.job.Handle(w, func(ctx context.Context, _ int, job occurrence.Claimed) error { return h(ctx, job) })
	if c.onGiveUp != nil {
		c.job.OnGiveUp(w, func(_ context.Context, _ int, _ occurrence.Claimed, failed occurrence.Occurrence) error {
			return c.onGiveUp(failed)
		})
	}
	countersigntest.Work(c.T, w)
	c.db = c.database.Open()
	o, err := c.db.ReadOccurrence(c.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: c.id})
	require.NoError(c, err)
	return o
}

func (c *callTest) expect(o occurrence.Occurrence, state occurrence.State, attempts, calls int) {
	c.Helper()
	require.Equal(c, fmt.Sprint(state, attempts, calls), fmt.Sprint(o.State, o.Attempt, len(c.keys)), o.LastError)
}

func (c *callTest) record() ack.Record {
	r, err := c.db.GetEvidence(c.Context(), jobstep.CallKey(c.id, "charge"))
	require.NoError(c, err)
	return r
}

// decide finds the call as an operator does.
func (c *callTest) decide(action ops.Action, evidence string) error {
	c.Helper()
	page, err := ops.List(c.Context(), c.db, ops.Filter{Kind: countersign.DeliverySubject})
	require.NoError(c, err)
	require.Len(c, page.Items, 1)
	item := page.Items[0]
	_, err = ops.Do(c.Context(), c.db, ops.Decision{Action: action, Subject: item.Subject, Seen: item.Seen, Evidence: evidence, Operator: "ann", Reason: "asked"})
	return err
}

func (c *callTest) kill() error {
	c.database.Kill()
	return nil
}

func TestCallWhoseAnswerIsLostIsLookedUp(t *testing.T) {
	for name, answer := range map[string]func() error{"error": func() error { return errNoAnswer }, "panic": func() error { panic("bug") }} {
		t.Run(name, func(t *testing.T) {
			c := newCallTest(t, 1, nil)
			c.answer = answer
			c.lookUp = func(_ context.Context, key string) (bankPayment, bool, error) {
				return wholePayment, key == c.keys[0], nil
			}
			c.expect(c.after(0, c.pay), occurrence.Completed, 1, 1)
			assert.Equal(t, wholePayment, c.result)
			assert.Equal(t, ack.Acknowledged, c.record().State)
			assert.Equal(t, c.keys[0], c.record().ProviderKey)
			assert.NotRegexp(t, "card 4242|ch_1", fmt.Sprint(c.record()))
		})
	}
}

func TestReasonOfACallSaysWhyItHasNoText(t *testing.T) {
	for want, answer := range map[string]error{
		"*errors.errorString (its text is stored only with ack.Safe)": errNoAnswer,
		"the bank is away": ack.Safe(errBankIsAway),
	} {
		c := newCallTest(t, 1, answer)
		c.expect(c.after(0, c.pay), occurrence.Waiting, 0, 1)
		assert.Equal(t, want, c.record().Reason)
	}
}

func TestCallIsLookedUpAfterACrash(t *testing.T) {
	c := newCallTest(t, 3, nil)
	c.answer = c.kill
	c.lookUp = finding(true, errBankIsAway)
	c.expect(c.after(0, c.pay), occurrence.InProgress, 1, 1)
	for range 20 {
		c.expect(c.after(time.Hour, c.pay), occurrence.Waiting, 1, 1)
	}
	c.lookUp = finding(true, nil)
	c.expect(c.after(ack.LongestRetry, c.pay), occurrence.Completed, 2, 1)
	assert.Equal(t, wholePayment, c.result)
}

func TestAbsentCountsOnlyWhenNoRequestCanBeUnderWay(t *testing.T) {
	c := newCallTest(t, 2, errNoAnswer)
	c.lookUp = finding(false, nil)
	c.expect(c.after(0, c.pay), occurrence.Waiting, 0, 1)
	c.expect(c.after(59*time.Second, c.pay), occurrence.Waiting, 0, 1)
	c.expect(c.after(time.Second, c.pay), occurrence.Waiting, 1, 1)
	c.expect(c.after(time.Second, c.pay), occurrence.Waiting, 1, 2)
	c.expect(c.after(time.Minute, c.pay), occurrence.Quarantined, 2, 2)
	assert.Equal(t, c.keys[0], c.keys[1])
}

func TestCallThatACrashHasPreventedCostsOneAttempt(t *testing.T) {
	c := newCallTest(t, 2, nil)
	c.lookUp = finding(false, nil)
	c.answer = c.kill
	c.after(0, c.pay)
	c.answer = func() error { return nil }
	c.expect(c.after(time.Hour, c.pay), occurrence.Waiting, 1, 1)
	c.expect(c.after(time.Minute, c.pay), occurrence.Completed, 2, 2)
}

func TestCallThatWasNotDoneIsMadeAgain(t *testing.T) {
	c := newCallTest(t, 3, ack.NotDone(errBankIsAway))
	o := c.after(0, c.pay)
	c.expect(o, occurrence.Waiting, 1, 1)
	assert.Equal(t, errBankIsAway.Error(), o.LastError)
	_, isDone, err := occurrence.StepResult[bankPayment](o, "charge")
	assert.NoError(t, err)
	assert.False(t, isDone)
	c.answer = func() error { return nil }
	c.expect(c.after(time.Second, c.pay), occurrence.Completed, 2, 2)
}

// The handler may have paid in another way.
func TestCallThatWasRefusedIsNeverMadeAgain(t *testing.T) {
	c := newCallTest(t, 3, ack.Never(ack.Safe(errors.New("declined"))))
	c.expect(c.after(0, func(ctx context.Context, job occurrence.Claimed) error {
		assert.ErrorContains(t, c.pay(ctx, job), "declined")
		return errBankIsAway
	}), occurrence.Waiting, 1, 1)
	o := c.after(time.Hour, c.pay)
	c.expect(o, occurrence.Quarantined, 2, 1)
	assert.Contains(t, o.LastError, "refused for good: declined")
}

func TestJobWaitsWhateverItsHandlerMakesOfTheDoubt(t *testing.T) {
	c := newCallTest(t, 1, errNoAnswer)
	for _, outcome := range []error{nil, errBankIsAway, ack.Never(errBankIsAway)} {
		c.expect(c.after(time.Hour, func(ctx context.Context, job occurrence.Claimed) error {
			assert.ErrorAs(t, c.pay(ctx, job), new(*occurrence.InDoubtError))
			_, _ = occurrence.Step(ctx, c.db, job, "ship", func(context.Context, string) (int, error) {
				t.Error("a later step has begun")
				return 0, nil
			})
			return outcome
		}), occurrence.Waiting, 0, 1)
	}
}

func TestEvidenceOfAnOperatorBecomesTheResult(t *testing.T) {
	for _, test := range []struct {
		evidence string
		lookUp   func(context.Context, string) (bankPayment, bool, error)
		want     bankPayment
	}{
		{`{"id":"ch_2","cents":7}`, finding(true, nil), bankPayment{ID: "ch_2", Cents: 7}},
		{"ch_1", finding(true, nil), wholePayment},
		{"ch_2", finding(true, errBankIsAway), bankPayment{ID: "ch_2"}},
		{"42", nil, bankPayment{ID: "42"}},
	} {
		c := newCallTest(t, 2, errNoAnswer)
		c.after(0, c.pay)
		for _, wrong := range []string{`{"cents":"7"}`, `{"charge":"ch_2"}`, `{"id":`, `[1]`} {
			err := c.decide(ops.Found, wrong)
			require.ErrorIs(t, err, countersign.ErrMalformed, wrong)
			assert.ErrorContains(t, err, `{"ID":"","Cents":0}`)
		}
		require.NoError(t, c.decide(ops.Found, test.evidence))
		c.lookUp = test.lookUp
		c.expect(c.after(0, func(ctx context.Context, job occurrence.Claimed) error {
			return errors.Join(c.pay(ctx, job), errBankIsAway)
		}), occurrence.Waiting, 1, 1)
		assert.Equal(t, test.want, c.result)
		c.lookUp = nil
		c.expect(c.after(time.Hour, c.pay), occurrence.Completed, 2, 1)
		assert.Equal(t, test.want, c.result, "in the next attempt")
	}
}

func TestGivingUpWaitsForACallInDoubt(t *testing.T) {
	for action, want := range map[ops.Action]string{ops.Found: "ch_2 true", ops.Absent: " false", ops.GiveUp: " false"} {
		c := newCallTest(t, 1, nil)
		var seen []string
		c.onGiveUp = func(failed occurrence.Occurrence) error {
			paid, isDone, err := occurrence.StepResult[bankPayment](failed, "charge")
			if err == nil {
				seen = append(seen, fmt.Sprint(paid.ID, " ", isDone))
			}
			return err
		}
		c.answer = c.kill
		c.after(0, c.pay)
		for range occurrence.DefaultAttemptLimit + 1 {
			c.expect(c.after(time.Hour, c.pay), occurrence.Quarantined, 1, 1)
		}
		assert.Empty(t, seen)
		_, err := ack.Resolve(t.Context(), c.db, ack.Resolution{
			Record: c.record(), Operator: "ann", Evidence: map[ops.Action]string{ops.Found: "ch_2"}[action], Absent: action == ops.Absent, GiveUp: action == ops.GiveUp,
		})
		require.NoError(t, err)
		c.after(time.Hour, c.pay)
		assert.Equal(t, []string{want}, seen)
	}
}

func TestDecisionAboutACallDoesNotEndASleep(t *testing.T) {
	c := newCallTest(t, 1, errNoAnswer)
	c.after(0, c.pay)
	c.database.Advance(time.Hour)
	claimed, err := c.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w"})
	require.NoError(t, err)
	job := claimed[0]
	_, err = c.db.RecordEffect(t.Context(), receipt.RecordEffect{ // a worker of an older release can sleep during a doubt
		Effect:   receipt.Effect{Key: jobstep.Key(job.Scope, job.ID, jobstep.Sleep, "sleep"), Epoch: job.Epoch},
		Response: []byte("3600000000000"),
		Step:     receipt.Step{Worker: job.Worker, Number: job.Number, Sleep: time.Hour},
	})
	require.NoError(t, err)
	due := c.after(0, c.pay).DueAt
	require.NoError(t, c.decide(ops.Found, "ch_1"))
	assert.Equal(t, due, c.after(0, c.pay).DueAt)
}

func TestCallWhoseResultCannotBeStoredIsNotMadeAgain(t *testing.T) {
	c := newCallTest(t, 3, nil)
	handler := func(ctx context.Context, job occurrence.Claimed) error {
		_, _ = ack.Call(ctx, c.db, job, "charge", func(_ context.Context, key string) (float64, error) {
			c.keys = append(c.keys, key)
			return math.NaN(), nil
		}, nil)
		return nil
	}
	c.expect(c.after(0, handler), occurrence.Waiting, 1, 1)
	c.expect(c.after(time.Hour, handler), occurrence.Waiting, 2, 1)
	c.lookUp = finding(true, nil)
	c.expect(c.after(time.Hour, c.pay), occurrence.Completed, 3, 1)
}

func TestCallThatCouldBeForgottenIsNotMade(t *testing.T) {
	c := newCallTest(t, 9, nil)
	do := func(_ context.Context, key string) (int, error) {
		c.keys = append(c.keys, key)
		return 0, nil
	}
	inTx := func(db func(*memory.Tx) ack.CallStore) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			return c.db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
				_, _ = ack.Call(ctx, db(tx), job, "charge", do, nil)
				return nil
			})
		}
	}
	for i, handler := range []occurrence.Handler{
		inTx(func(tx *memory.Tx) ack.CallStore { return tx }),
		inTx(func(tx *memory.Tx) ack.CallStore { return struct{ ack.CallStore }{tx} }),
		inTx(func(*memory.Tx) ack.CallStore { return c.db }),
		func(ctx context.Context, job occurrence.Claimed) error {
			_, _ = ack.Call(ctx, c.db, job, "charge", func(ctx context.Context, key string) (chan int, error) {
				_, err := do(ctx, key)
				return nil, err
			}, nil)
			return nil
		},
		func(ctx context.Context, job occurrence.Claimed) error {
			type hidden struct{ id int }
			_, _ = ack.Call(ctx, c.db, job, "charge", func(ctx context.Context, key string) (hidden, error) {
				id, err := do(ctx, key)
				return hidden{id: id}, err
			}, nil)
			return nil
		},
	} {
		c.expect(c.after(time.Hour, handler), occurrence.Waiting, i+1, 0)
	}
}

func TestStepDoesNotRepeatACallInDoubt(t *testing.T) {
	c := newCallTest(t, 3, errNoAnswer)
	c.after(0, c.pay)
	c.expect(c.after(time.Hour, func(ctx context.Context, job occurrence.Claimed) error {
		_, err := occurrence.Step(ctx, c.db, job, "charge", func(_ context.Context, key string) (int, error) {
			c.keys = append(c.keys, key)
			return 0, nil
		})
		return err
	}), occurrence.Waiting, 1, 1)
}

func TestErasureDeletesTheCalls(t *testing.T) {
	erase := func(c *callTest) error {
		_, err := c.db.EraseOccurrence(t.Context(), occurrence.EraseOccurrence{Scope: countersign.DefaultScope(), ID: c.id, Operator: "ann"})
		return err
	}
	c := newCallTest(t, 1, nil)
	c.after(0, c.pay)
	require.NoError(t, erase(c))
	assert.Empty(t, c.record().Key)

	c = newCallTest(t, 1, nil)
	c.answer = func() error { return erase(c) }
	for _, r := range c.after(0, c.pay).Receipts {
		assert.Empty(t, r.Response, "an answer has come after the erasure")
	}
	assert.Equal(t, ack.Acknowledged, c.record().State)
}

func TestLateRefusalPreventsTheNextCall(t *testing.T) {
	c := newCallTest(t, 3, nil)
	claim := occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "stale"}
	stale, err := c.db.ClaimOccurrences(t.Context(), claim)
	require.NoError(t, err)
	calling := make(chan struct{})
	answer := make(chan struct{})
	ended := make(chan error)
	go func() {
		_, err := ack.Call(t.Context(), c.db, stale[0], "charge", func(context.Context, string) (bankPayment, error) {
			close(calling)
			<-answer
			return bankPayment{}, ack.Never(errBankIsAway)
		}, nil)
		ended <- err
	}()
	<-calling
	c.expect(c.after(time.Hour, func(ctx context.Context, job occurrence.Claimed) error {
		require.NoError(t, occurrence.Sleep(ctx, c.db, job, "reads the steps", 0))
		close(answer)
		require.ErrorIs(t, <-ended, errBankIsAway)
		return c.pay(ctx, job)
	}), occurrence.Quarantined, 2, 0)
}

func TestRefusedCallQuarantinesItsJob(t *testing.T) {
	c := newCallTest(t, 10, once.Refuse(errBankIsAway))
	job := c.after(0, c.pay)
	assert.Equal(t, occurrence.Quarantined, job.State)
	assert.Len(t, c.keys, 1)
}
