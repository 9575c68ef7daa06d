package simulation

import (
	"context"
	"slices"
	"time"
)

// A listener is a process that hears the notices of commits, as on a server. Only histories with limits have any: in the others,
// processes poll.
type listener struct {
	network *network
	heard   func(notice string)
}

func (n *network) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	w := n.world
	w.mu.Lock()
	if w.hasLimits() && !slices.ContainsFunc(w.listeners, func(l listener) bool { return l.network == n }) {
		w.listeners = append(w.listeners, listener{n, heard})
	}
	w.mu.Unlock()
	return n.Driver.Watch(ctx, heard)
}

func (t *transaction) Notify(notice string) { t.notices = append(t.notices, notice) }

// announce follows a commit.
func (w *world) announce(notices []string) {
	w.mu.Lock()
	listeners := slices.Clone(w.listeners)
	w.mu.Unlock()
	for _, l := range listeners {
		for _, notice := range notices {
			l.heard(notice)
		}
	}
}
