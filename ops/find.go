package ops

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/search"
	"github.com/countersign/countersign/ops/internal/story"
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

// Scan returns what [Find] returns, and the records that no index leads to. Use it before you erase the data of a person. It reads the
// names of all jobs, schedules, messages, deliveries, owners and effects, so its time grows with the store. It does not search payloads.
//
// A record is found if the id is one of its names, or a whole part of one, between characters that are neither letters nor digits. So
// "customer-7" finds "welcome-customer-7", the ticks of a schedule with this id and the HTTP requests of this caller, but not
// "customer-70". The names of a job are your id, its unique key and its order key. An outbox message that is not found by its key or
// its owner is returned as an effect.
//
// Scan also returns the jobs and outbox messages that a found record has caused, directly or through others, and those that have the id
// of a found job in a name. With an outbox message it returns what a consumer has stored under the id of its publication.
//
// A store that is not built on package engine is a [*store.UnsupportedError].
func Scan(ctx context.Context, db store.Backend, id string) ([]Item, error) {
	if err := errors.Join(check(ctx, db), countersign.CheckIdentity("id", id)); err != nil {
		return nil, err
	}
	return search.Scan(ctx, storeOf(db), id)
}

// LocateOptions are options of [Locate]. The zero value is the default.
type LocateOptions struct {
	// ShowOptions are for the stories. With Payloads, the result of a call also counts as its evidence.
	ShowOptions

	// Scan compares an idempotency key or evidence with all records, and looks at the causes of more outbox messages. Its time grows
	// with the store.
	Scan bool

	// Bounded keeps the search for a unique key from reading all jobs of its kind. It looks at the last 1,000 of each state, and follows
	// the jobs that it finds back to those that they have replaced. See [Location].IsPartial. It also limits the search for
	// what the matches have caused, which asks all tenants: see [Story].IsCut. It has no effect with Scan.
	Bounded bool
}

// A Location answers the question where something is, such as an order.
type Location struct {
	// Matches are the records that the text names: by their subject, their whole id, or a key. Similar are the others that [Search]
	// finds, such as those whose ids begin with it.
	Matches []Item `json:"matches"`
	Similar []Item `json:"similar,omitempty"`
	HasMore bool   `json:"has_more,omitzero"` // more ids begin with the text

	// IsPartial says that the text is a unique key, and that a bounded search has not looked at all jobs that can have it.
	IsPartial bool `json:"partial,omitzero"`

	// Stories has one story for each group of matches that belong together, the one with the worst [Verdict] first. More than 5
	// groups become one story. Of more than 25 matches, the story has those in the worst state. Stories is empty if the text names a job
	// kind or a schedule.
	Stories []Story `json:"stories,omitempty"`

	Note string `json:"note,omitzero"` // why it has found no record, or has no story
}

// Locate is [Search] with the stories of what it finds. Records belong together if one has caused the other. Unlike that of [Show], a
// story also has the other jobs and outbox messages of its match's cause, unless their ids show that they are another order's.
//
// Other outbox messages that have the text as their key or ID belong to the first story of their tenant. Replaced jobs and cancelled
// reminders belong to the first of all.
func Locate(ctx context.Context, db store.Backend, text string, o LocateOptions) (Location, error) {
	if err := check(ctx, db); err != nil {
		return Location{}, err
	}
	options := search.Options{Scan: o.Scan, Bounded: o.Bounded, Payloads: o.Payloads}
	result, v, err := search.Run(ctx, storeOf(db), text, options)
	if err != nil {
		return Location{}, err
	}
	if o.Payloads {
		if err := v.AddErrorTexts(ctx, result.Items); err != nil {
			return Location{}, err
		}
	}
	matches := slices.Clip(result.Items[:result.Matches])
	found := Location{Matches: matches, Similar: result.Items[result.Matches:], HasMore: result.HasMore, IsPartial: v.IsKeyPartial, Note: result.Note}
	if len(matches) == 0 || slices.ContainsFunc(matches, record.IsSetting) {
		return found, nil
	}
	var stories []Story
	sent, err := search.SentWithID(ctx, v, strings.TrimSpace(text), options)
	if err == nil {
		stories, err = story.OfMatches(ctx, v, record.Distinct(slices.Concat(matches, sent)), o.ShowOptions)
	}
	if _, isUnusable := errors.AsType[*store.UnusableError](err); isUnusable { // as without the keys of encrypted payloads, which the matches don't need
		found.Note = "The timelines of these records can't be read. Open one of them to see why."
		return found, nil
	}
	found.Stories = stories
	return found, err
}
