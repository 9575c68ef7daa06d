package story

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops/internal/record"
)

// mostStories is how many stories ops.Locate returns. It reads more only while they are short.
const mostStories = 5

// mostMatches is of how many matches the stories are read.
const mostMatches = 25

// workOfCutStory replaces the view's WorkLeft if there are too many matches. No search can make that verdict complete.
const workOfCutStory = 15_000

// OfMatches returns a story for each group of matches that belong together: see ops.Locate. v is the view that has found them.
func OfMatches(ctx context.Context, v *record.View, matches []record.Item, o Options) ([]Story, error) {
	c := newCollector(v)
	stories, err := c.readGroups(ctx, matches, o)
	if err != nil {
		return nil, err
	}
	urgencyOf := func(s Story) urgency { return c.judge(s).worst().urgency }
	slices.SortStableFunc(stories, func(a, b Story) int { return cmp.Compare(urgencyOf(b), urgencyOf(a)) })
	if len(stories) > mostStories {
		for _, other := range stories[1:] {
			stories[0].join(other)
		}
		stories = stories[:1]
		stories[0].Unknown = append(stories[0].Unknown, "Several of these records have only the id in common: none of them has caused another.")
	}
	for n := range stories {
		c.finish(&stories[n], o)
	}
	if len(stories) > 0 && stories[0].Verdict.State == verdictStates[allDone] {
		stories[0].Unknown = append(stories[0].Unknown, "Outbox messages don't store their cause. Only those with this id as their key, and recent ones with it as their ID, were looked for.")
	}
	return stories, nil
}

// readGroups reads the stories of some matches, and joins those that belong together.
func (c *collector) readGroups(ctx context.Context, matches []record.Item, o Options) (stories []Story, err error) {
	j := c.judge(Story{Items: matches})
	isCut := false
	if len(matches) > mostMatches {
		matches = slices.DeleteFunc(slices.Clone(matches), j.hasSuccessor)
		j.sortWorstFirst(matches)
		isCut = len(matches) > mostMatches
		matches = matches[:min(len(matches), mostMatches)]
	}
	if isCut && c.Depth == inspect.RecentJobs {
		c.WorkLeft = min(c.WorkLeft, workOfCutStory)
	}
	// A story has all that its first record has caused. So it begins with a record that nothing else has caused.
	slices.SortStableFunc(matches, func(a, b record.Item) int { return j.orderOfTelling(a) - j.orderOfTelling(b) })
	var read, items int
	for _, match := range matches {
		if slices.ContainsFunc(stories, func(s Story) bool { return s.has(match.Subject) }) {
			continue
		}
		story := Story{Items: []record.Item{match}, Entries: []Entry{}}
		if read < mostStories || items < maxItems {
			story, err = c.readStory(ctx, match.Subject, o)
		} else {
			story.cut()
		}
		if record.IsGone(err) {
			err = nil
			continue
		}
		if err != nil {
			return nil, err
		}
		read++
		items += len(story.Items)
		at := slices.IndexFunc(stories, func(s Story) bool { return record.IsSent(match) || j.isAside(match) || s.overlaps(story) })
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

func (j judge) orderOfTelling(i record.Item) int {
	switch {
	case record.IsSent(i):
		return 5
	case j.CancellationOf(i.Subject).IsReplaced:
		return 4
	case j.isAside(i):
		return 3
	case i.Cause != "":
		return 2
	case record.KindOf(i.Subject) == countersign.JobSubject:
		return 1
	}
	return 0
}

func (s *Story) has(subject countersign.Subject) bool {
	return slices.ContainsFunc(s.Items, func(i record.Item) bool { return i.Subject == subject })
}

// overlaps reports whether two stories are about a common record. That of an owner has its published effects only as entries.
func (s *Story) overlaps(other Story) bool {
	return slices.ContainsFunc(other.Items, func(i record.Item) bool {
		isTold := s.has(i.Subject) || slices.ContainsFunc(s.Entries, func(e Entry) bool { return e.Subject == i.Subject })
		return isTold && !record.IsSetting(i)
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
	s.Items = record.Distinct(append(s.Items, other.Items...))
	s.Unknown = append(s.Unknown, slices.DeleteFunc(other.Unknown, func(text string) bool { return slices.Contains(s.Unknown, text) })...)
}
