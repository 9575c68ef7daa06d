package ops

import (
	"context"

	"github.com/countersign/countersign/ops/internal/count"
	"github.com/countersign/countersign/ops/internal/list"
	"github.com/countersign/countersign/ops/model"
	"github.com/countersign/countersign/store"
)

// A Filter says what [List] returns: by default everything that needs somebody. See [model.Filter] for the fields.
type Filter = model.Filter

// A Page is what [List] returns.
type Page struct {
	Items []Item
	Next  string // where the next page begins; empty if there is none
}

// List returns a page of what a filter finds. By default that is what needs somebody:
//
//   - quarantined and held jobs, parked effects, and partitions whose events fail;
//   - flows that wait for each other, and flows with unread signals or a warning, which can be running well otherwise;
//   - with the Kind "job", also the jobs and flows that wait for a decision about a call. Without a Kind, the list has those calls;
//   - deliveries whose outcome is unknown, that have had their effect but must come again to be acknowledged, and unfinished ones whose
//     messages have stopped coming;
//   - deliveries that were refused in the last 24 hours: for their key, their age or their form, or because they had no
//     attempts left. A job that had none left is listed only as quarantined;
//   - other deliveries that were given up or refused, if they can be reopened or replayed. The states
//     "terminal_failure" and "refused" also have the final ones;
//   - messages of ack.Once that have failed ten times, or first more than an hour ago;
//   - schedules that record no jobs because of an error.
//
// The jobs of all queues are in one order: waiting ones in that of their claims, after the abandoned ones and before the delayed ones;
// claimed ones by the end of their leases; all others by the time at which they have ended.
// In a list by the reason of a wait, the delayed ones come first. Jobs with a limit key take turns, so they are listed key by key,
// before the other waiting ones.
//
// A delivery that was refused several times passes Since if its latest refusal does.
//
// Owners are in the order of their ids. Those that carry the messages of relay.Send are left out.
// So are those that a wrapper's LoadOwner calls unknown.
//
// If a wrapper's ListQueues leaves out a queue, only jobs, schedules and triggers can be listed. Any other list gets a
// [*countersign.MalformedError], because it would show the records of all tenants.
//
// Go on until Next is empty: a page can be short. The last one can be empty, and so can others with a Name, an Error, a time, the
// State "failed" or "running", the reason of a wait, or a State of another kind than job. So can those of the default list.
// A filter that makes no sense is a [*countersign.MalformedError].
func List(ctx context.Context, db store.Backend, f Filter) (Page, error) {
	if err := check(ctx, db); err != nil {
		return Page{}, err
	}
	items, next, err := list.Read(ctx, storeOf(db), f)
	return Page{Items: items, Next: next}, err
}

// A StateCount says how many records [List] has for one State of a [Filter]. See [model.StateCount] for the fields.
type StateCount = model.StateCount

// Count returns how many records of a kind are in each state. Of the filter, it uses all but State, Limit, After and Newest.
//
// The first count is that of the empty state, which is the only one if the filter has no kind.
// States overlap as their lists do: "waiting" is the sum of "abandoned" and the reasons for which jobs wait.
// Completed, cancelled and failed jobs are not counted, nor are the states that the store can't tell apart. Large numbers are cut, as in
// [Status]. With an Error or a time, it looks at about 1,000 records of each state that has any.
func Count(ctx context.Context, db store.Backend, f Filter) ([]StateCount, error) {
	if err := check(ctx, db); err != nil {
		return nil, err
	}
	return count.ByState(ctx, storeOf(db), f)
}
