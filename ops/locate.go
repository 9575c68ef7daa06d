package ops

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/store"
)

// mostStories is how many stories [Locate] returns. It reads more only while they are short.
const mostStories = 5

// workOfCutStory replaces mostWork if there are too many matches to read all. No search can make that verdict complete.
const workOfCutStory = 15_000

// LocateOptions are options of [Locate]. The zero value is the default.
type LocateOptions struct {
	// ShowOptions are for the stories. With Payloads, the result of a call also counts as its evidence.
	ShowOptions

	// Scan compares an idempotency key or evidence with all records. Its time grows with the store.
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

// Locate is [Search] with the stories of what it finds. Records belong together if one has caused the other. Outbox messages that have
// the text as their key or ID belong to the first story, and so do replaced jobs and cancelled reminders.
func Locate(ctx context.Context, db store.Backend, text string, o LocateOptions) (Location, error) {
	s, err := runSearch(ctx, db, text, o)
	if err != nil {
		return Location{}, err
	}
	all := s.page.Items
	found := Location{Matches: slices.Clip(all[:s.matches]), Similar: all[s.matches:], HasMore: s.page.Next != "", IsPartial: s.isKeyPartial, Note: s.note}
	found.Stories, err = s.tellMatches(ctx, strings.TrimSpace(text), found.Matches, o)
	if _, isUnusable := errors.AsType[*store.UnusableError](err); isUnusable { // as without the keys of encrypted payloads, which the matches don't need
		found.Note = "The stories of these records can't be read. Open one of them to see why."
		return found, nil
	}
	return found, err
}

// tellMatches returns a story for each group of records that belong together.
func (l *look) tellMatches(ctx context.Context, text string, matches []Item, o LocateOptions) ([]Story, error) {
	if len(matches) == 0 || slices.ContainsFunc(matches, isSetting) {
		return nil, nil
	}
	sent, err := l.findSentWithID(ctx, text, o)
	if err != nil {
		return nil, err
	}
	stories, err := l.readGroups(ctx, distinct(slices.Concat(matches, sent)), o)
	if err != nil {
		return nil, err
	}
	urgencyOf := func(s Story) urgency { return l.judge(s).worst().urgency }
	slices.SortStableFunc(stories, func(a, b Story) int { return cmp.Compare(urgencyOf(b), urgencyOf(a)) })
	if len(stories) > mostStories {
		for _, other := range stories[1:] {
			stories[0].join(other)
		}
		stories = stories[:1]
		stories[0].Unknown = append(stories[0].Unknown, "Several of these records have only the id in common: none of them has caused another.")
	}
	for n := range stories {
		l.finish(&stories[n], o.ShowOptions)
	}
	if len(stories) > 0 && stories[0].Verdict.State == verdictStates[allDone] {
		stories[0].Unknown = append(stories[0].Unknown, "Outbox messages don't store their cause. Only those with this id as their key, and recent ones with it as their ID, were looked for.")
	}
	return stories, nil
}

// readGroups reads the stories of some matches, and joins those that belong together.
func (l *look) readGroups(ctx context.Context, matches []Item, o LocateOptions) (stories []Story, err error) {
	j := l.judge(Story{Items: matches})
	isCut := false
	if len(matches) > mostOfKind {
		matches = slices.DeleteFunc(slices.Clone(matches), j.hasSuccessor)
		j.sortWorstFirst(matches)
		isCut = len(matches) > mostOfKind
		matches = matches[:min(len(matches), mostOfKind)]
	}
	if isCut && l.depth == inspect.RecentJobs {
		l.workLeft = min(l.workLeft, workOfCutStory)
	}
	// A story has all that its first record has caused. So it begins with a record that nothing else has caused.
	slices.SortStableFunc(matches, func(a, b Item) int { return j.orderOfTelling(a) - j.orderOfTelling(b) })
	var read, items int
	for _, match := range matches {
		if slices.ContainsFunc(stories, func(s Story) bool { return s.has(match.Subject) }) {
			continue
		}
		story := Story{Items: []Item{match}, Entries: []Entry{}}
		if read < mostStories || items < maxItems {
			story, err = l.readStory(ctx, match.Subject, o.ShowOptions)
		} else {
			story.cut()
		}
		if isGone(err) {
			err = nil
			continue
		}
		if err != nil {
			return nil, err
		}
		read++
		items += len(story.Items)
		at := slices.IndexFunc(stories, func(s Story) bool { return isSent(match) || j.isAside(match) || s.overlaps(story) })
		if at < 0 {
			stories = append(stories, story)
			continue
		}
		stories[at].join(story)
	}
	for n := range stories {
		if isCut {
			stories[n].cut()
		}
	}
	return stories, nil
}

func (s *Story) cut() {
	s.join(Story{IsCut: true, Unknown: []string{"Too many records have this id to read the stories of all."}})
}

// isSetting reports whether an item is a job kind or a schedule. Many records that have nothing else in common share one.
func isSetting(i Item) bool {
	kind := kindOf(i.Subject)
	return kind == countersign.TriggerSubject || kind == countersign.ScheduleSubject
}

// isSent reports whether an item is a message of relay.Send, or the owner that carries such messages.
func isSent(i Item) bool {
	kind, names, err := i.Subject.Parse()
	return err == nil && (kind == countersign.OwnerSubject || kind == countersign.EffectSubject) && reserved.IsOwner(names[0])
}

func kindOf(s countersign.Subject) string {
	kind, _, _ := s.Parse()
	return kind
}

func (j judge) orderOfTelling(i Item) int {
	switch {
	case isSent(i):
		return 5
	case j.factsOf(i.Subject).isReplaced:
		return 4
	case j.isAside(i):
		return 3
	case i.Cause != "":
		return 2
	case kindOf(i.Subject) == countersign.JobSubject:
		return 1
	}
	return 0
}

func (s *Story) has(subject countersign.Subject) bool {
	return slices.ContainsFunc(s.Items, func(i Item) bool { return i.Subject == subject })
}

// overlaps reports whether two stories are about a common record. That of an owner has its published effects only as entries.
func (s *Story) overlaps(other Story) bool {
	return slices.ContainsFunc(other.Items, func(i Item) bool {
		isTold := s.has(i.Subject) || slices.ContainsFunc(s.Entries, func(e Entry) bool { return e.Subject == i.Subject })
		return isTold && !isSetting(i)
	})
}

// join adds what another story has, and s has not.
func (s *Story) join(other Story) {
	type entryKey struct {
		at           int64
		subject      countersign.Subject
		what, detail string
	}
	keyOf := func(e Entry) entryKey { return entryKey{e.At.UnixMicro(), e.Subject, e.What, e.Detail} }
	isTold := map[entryKey]bool{}
	for _, e := range s.Entries {
		isTold[keyOf(e)] = true
	}
	s.Entries = append(s.Entries, slices.DeleteFunc(other.Entries, func(e Entry) bool { return isTold[keyOf(e)] })...)
	s.Flows = append(s.Flows, slices.DeleteFunc(other.Flows, func(f FlowProgress) bool {
		return slices.ContainsFunc(s.Flows, func(own FlowProgress) bool { return own.Subject == f.Subject })
	})...)
	s.IsCut = s.IsCut || other.IsCut
	s.Items = distinct(append(s.Items, other.Items...))
	s.Unknown = append(s.Unknown, slices.DeleteFunc(other.Unknown, func(text string) bool { return slices.Contains(s.Unknown, text) })...)
}
