package rules

import (
	"cmp"
	"maps"
	"slices"
)

// A rotation has the candidates of one queue that [DecideClaim] has not looked at yet.
type rotation struct {
	queue int64
	turn  uint64
	kinds [][]Pick // the sorted candidates of each [Lane].KindTurn that has any, the next one first
}

// candidatesByQueue returns the queues that have candidates, in the order of their turns.
func candidatesByQueue(lanes []*Lane, after *Candidate) []*rotation {
	byQueue := map[int64]*rotation{}
	for _, l := range lanes {
		if byQueue[l.Queue] == nil {
			byQueue[l.Queue] = &rotation{queue: l.Queue}
		}
		byQueue[l.Queue].add(l, after)
	}
	queues := slices.SortedFunc(maps.Values(byQueue), func(a, b *rotation) int {
		return cmp.Or(cmp.Compare(a.turn, b.turn), cmp.Compare(a.queue, b.queue))
	})
	for _, r := range queues {
		slices.SortFunc(r.kinds, func(a, b []Pick) int { return cmp.Compare(a[0].Lane.KindTurn, b[0].Lane.KindTurn) })
		for _, kind := range r.kinds {
			slices.SortFunc(kind, func(a, b Pick) int { return a.Compare(b.Candidate) })
		}
	}
	return slices.DeleteFunc(queues, (*rotation).isEmpty)
}

func (r *rotation) add(l *Lane, after *Candidate) {
	r.turn = max(r.turn, l.Turn)
	picks := make([]Pick, 0, len(l.Candidates))
	for _, c := range l.Candidates {
		if after == nil || c.Compare(*after) > 0 {
			picks = append(picks, Pick{Candidate: c, Lane: l})
		}
	}
	if i := r.indexOf(l); i >= 0 {
		r.kinds[i] = append(r.kinds[i], picks...)
	} else if len(picks) > 0 {
		r.kinds = append(r.kinds, picks)
	}
}

func (r *rotation) indexOf(l *Lane) int {
	return slices.IndexFunc(r.kinds, func(kind []Pick) bool { return kind[0].Lane.KindTurn == l.KindTurn })
}

func (r *rotation) isEmpty() bool { return len(r.kinds) == 0 }

// priority returns the highest that is left.
func (r *rotation) priority() int {
	return slices.MaxFunc(r.kinds, func(a, b []Pick) int { return cmp.Compare(a[0].Priority, b[0].Priority) })[0].Priority
}

// pop removes the next candidate with the highest priority.
func (r *rotation) pop(priority int) Pick {
	i := slices.IndexFunc(r.kinds, func(kind []Pick) bool { return kind[0].Priority == priority })
	next := r.kinds[i][0]
	r.kinds[i] = r.kinds[i][1:]
	if len(r.kinds[i]) == 0 {
		r.kinds = slices.Delete(r.kinds, i, i+1)
	}
	return next
}

// sendToBack follows a pick from a lane.
func (r *rotation) sendToBack(l *Lane) {
	if i := r.indexOf(l); i >= 0 {
		served := r.kinds[i]
		r.kinds = append(slices.Delete(r.kinds, i, i+1), served)
	}
}
