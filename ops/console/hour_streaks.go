package console

import (
	"cmp"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops"
)

const maxStreakErrors = 3

// A streakCard is the data of the template "streak": a kind whose latest flows have all failed.
type streakCard struct {
	Name       string
	Length     int
	Errors     []streakError // the most frequent first
	MoreErrors int           // that are not shown
	URL        string        // of the kind's failed flows
	IsSample   bool          // some tenants were not read
}

// A streakError stands for the errors of a streak that differ only in ids and numbers.
type streakError struct {
	Count int
	Text  string // of the latest flow

	pattern string
}

// streakCards returns the streaks of the kinds that the page shows, and marks their groups.
func (r *request) streakCards(h *lastHour, groups []*group, byTenant bool) (cards []streakCard) {
	for _, streak := range h.Streaks {
		f := ops.Filter{Kind: countersign.JobSubject, Name: inspect.ExactName(streak.Trigger)}
		card := streakCard{Name: inspect.Label(streak.Trigger), Length: len(streak.Flows), URL: h.listLink(f, stateFailed)}
		isShown := false
		for _, g := range groups {
			if g.Name != streak.Trigger {
				continue
			}
			isShown = true
			g.HasStreak = !byTenant || slices.ContainsFunc(streak.Flows, func(f inspect.FailedFlow) bool { return f.Scope == g.Scope })
			card.IsSample = card.IsSample || slices.ContainsFunc(g.scopes, func(scope countersign.Scope) bool {
				return h.Skipped[inspect.QueueTrigger{Scope: scope, Trigger: g.Name}]
			})
		}
		if isShown {
			all := r.errorsOf(streak)
			card.Errors = all[:min(len(all), maxStreakErrors)]
			card.MoreErrors = len(all) - len(card.Errors)
			cards = append(cards, card)
		}
	}
	return cards
}

// errorsOf groups the errors of a streak. For an operator who may not see errors, they are all one group.
func (r *request) errorsOf(streak inspect.FailureStreak) (all []streakError) {
	for _, flow := range streak.Flows {
		r.store.hide(&flow.Error)
		pattern := errorgroup.Pattern(flow.Error, flow.IdempotencyID)
		if flow.Error == hiddenError { // its id could be one of these words
			pattern = hiddenError
		}
		i := slices.IndexFunc(all, func(e streakError) bool { return e.pattern == pattern })
		if i < 0 {
			i = len(all)
			all = append(all, streakError{Text: flow.Error, pattern: pattern})
		}
		all[i].Count++
	}
	slices.SortStableFunc(all, func(a, b streakError) int { return cmp.Compare(b.Count, a.Count) })
	return all
}
