package countersigntest

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// An UnreadSignal is a signal that a flow has accepted, and had not taken when it ended. In a flow that goes on, it is one
// for whose name a whole round has not waited.
type UnreadSignal struct {
	Flow, ID string // the flow's name and its id
	Signal   string // the signal's name
	Value    json.RawMessage
}

// UnreadSignals returns the signals that an operator would be told of: those that the flows in the worker's queues have left unread. It
// leaves out those that were dismissed, or declared with MayBeLeftUnread. Call it at the end of a test, to see that nothing was dropped:
//
//	test.FinishFlows(worker)
//	require.Empty(t, countersigntest.UnreadSignals(t, worker))
func UnreadSignals(t testing.TB, w *occurrence.Worker) (all []UnreadSignal) {
	t.Helper()
	store := storeOf(t, w)
	flows, err := store.flows.ListUnread(t.Context(), store.scope)
	store.must("list the flows with unread signals", err)
	for _, unread := range flows {
		for _, signal := range store.read(unread.Flow).unreadSignals() {
			all = append(all, UnreadSignal{Flow: unread.Flow.Name, ID: unread.Flow.ID, Signal: signal.Name, Value: signal.Value})
		}
	}
	return all
}

// unreadSignals leaves out those that an unfinished flow may still take.
func (j storedJob) unreadSignals() []flowstore.Signal {
	return slices.DeleteFunc(j.history.Unread(), func(s flowstore.Signal) bool { return j.EndedAt.IsZero() && !j.history.Round.Overlooks(s) })
}
