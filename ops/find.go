package ops

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/search"
	"github.com/countersign/countersign/store"
)

// moreMatches is the Next of a search that has left something out.
const moreMatches = "more"

// Find returns the records with this id, such as your order's number: owners, jobs, flows, schedules, messages of once.Do, deliveries with
// their dead letters, and partitions that are stuck or have skipped an event. It also finds triggers by their name or that of their
// flows, all jobs with a unique key (the latest first), and the unfinished jobs with an order key.
// For a unique key, it reads all jobs of its trigger that are not pruned. Of the table new_jobs, it looks at the first 10,000 rows.
//
// The id must be whole: see [Search] and [Scan]. An HTTP request is found by its key alone if its route has
// [github.com/countersign/countersign/idempotency.OneCaller]. Otherwise the id is the caller in quotes, a space and the
// key. If your router does not set [net/http.Request.Pattern], a space and the path follow. Effects are not found: they
// are in the story of their owner. For the key of messages of relay.Send, or the id of one without a key, it returns
// the owner that has them.
func Find(ctx context.Context, db store.Backend, id string) ([]Item, error) {
	if err := errors.Join(check(ctx, db), countersign.CheckIdentity("id", id)); err != nil {
		return nil, err
	}
	return search.Find(ctx, storeOf(db), id)
}

// Search returns the records that somebody can mean with a text, the best matches first:
//
//   - the record whose subject it is;
//   - what [Find] returns;
//   - if neither exists, the record that another system knows under it: see below;
//   - the jobs that a listed process, host or worker with this name is running: see [ReadProcesses];
//   - jobs whose ids begin with it, if it has at least 4 digits, and owners, messages and deliveries whose ids begin with it.
//
// The text can also be the beginning of a subject of a job, an owner or a delivery, as in "job/8f0c". Spaces around it don't count.
// Your own id of a job must be whole, because the store has only its hash in an index. Payloads are not searched.
//
// At most 25 records of each kind are found by their beginning. If there are more, the page's Next is not empty. It is no cursor: search
// for a longer text. If no id can be like the text, the page is empty.
//
// Other systems know a job by its GlobalID, a step, an undo or a call by its idempotency key, and an effect by its Publication.ID. These
// are hashes, so Search compares the text with 5,000 unfinished and the latest 1,000 finished records of each state. It compares the
// evidence of calls, and the ids of outbox messages, with 500 and 100 of them. It compares the key of an HTTP request that has a caller
// with the causes of these jobs, and with 5,000 requests. [Locate] can look at all, and at the results of calls.
func Search(ctx context.Context, db store.Backend, text string) (Page, error) {
	if err := check(ctx, db); err != nil {
		return Page{}, err
	}
	found, _, err := search.Run(ctx, storeOf(db), text, search.Options{})
	page := Page{Items: found.Items}
	if found.HasMore {
		page.Next = moreMatches
	}
	return page, err
}
