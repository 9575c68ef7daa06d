package ops

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/search"
	"github.com/countersign/countersign/ops/internal/story"
	"github.com/countersign/countersign/store"
)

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
