package flow_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// failCommit gives the fault to the nth commit from now. The test fails if there are fewer.
func (w *world) failCommit(n int, fault countersigntest.Fault) {
	w.FailCommits(append(make([]countersigntest.Fault, n-1), fault)...)
}

func TestCallTakesTwoCommits(t *testing.T) {
	w := newWorld(t)
	w.start()
	_, _ = w.deploy(func(f *flow.Run, _ string) (string, error) {
		w.failCommit(3*2+1, countersigntest.KilledAfter) // the last one ends the flow
		_ = w.charge(f, "card")
		_, _ = flow.Call(f, "ship", w.book("parcel"), nil, flow.Irreversible)
		return flow.Call(f, "mail", w.book("mail"), nil)
	}).RunDue(t.Context())
	w.db = w.Open()
	w.requireResult("mail")
	w.requireBooked("card", "parcel", "mail")
}

func TestResultOfACallIsStoredBeforeTheHandlerGetsIt(t *testing.T) {
	for name, fault := range map[string]countersigntest.Fault{
		"at once":            countersigntest.NoFault,
		"after an outage":    countersigntest.Unavailable,
		"after a lost reply": countersigntest.LostReply,
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			ref := w.start()
			require.Equal(t, 1, w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
				w.failCommit(2, fault)
				parcel, err := flow.Call(f, "ship", w.book("parcel"), nil, flow.Irreversible)
				assert.Equal(t, ack.Acknowledged, w.callRecord("ship").State)
				assert.ErrorAs(t, ref.Cancel(t.Context(), w.db, ""), new(*flow.TooLateError))
				return parcel, err
			})))
			w.requireResult("parcel")
			w.requireBooked("parcel")
		})
	}
}

func TestCancellationBeforeACallLeavesNoAttempt(t *testing.T) {
	w := newWorld(t)
	ref := w.start()
	w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
		assert.NoError(t, ref.Cancel(t.Context(), w.db, ""))
		return "", w.charge(f, "card")
	}))
	w.requireFailure(flow.ErrCancelled)
	w.requireBooked()
	assert.Zero(t, w.callRecord("card").Attempts)
}

// If the repeated request were refused, the ledger would keep a call in doubt that was never made.
func TestAttemptWhoseReplyWasLostIsMadeDespiteACancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		ref := w.start()
		loseReply := sync.OnceFunc(func() { w.failCommit(1, countersigntest.LostReply) })
		worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
			loseReply()
			return "", w.charge(f, "card")
		})
		var running sync.WaitGroup
		running.Go(func() {
			_, err := worker.RunDue(t.Context())
			assert.NoError(t, err)
		})
		synctest.Wait() // the run pauses before it repeats its request
		w.requireBooked()
		require.NoError(t, ref.Cancel(t.Context(), w.db, ""))
		running.Wait()

		w.requireFailure(flow.ErrCancelled)
		w.requireBooked("card", "-card")
		assert.Equal(t, ack.Acknowledged, w.callRecord("card").State)
	})
}
