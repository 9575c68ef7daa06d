package flows

import (
	"cmp"

	"github.com/countersign/countersign/internal/flowstore"
)

// waitForFirst lets a flow wait for the first of its step's sources, unless one of its children has ended since the run has read the
// history. The caller has ruled out a signal that the run has missed.
func (b *batch) waitForFirst(f *openFlow, r flowstore.Release, step *flowstore.Step) {
	waiting, hasLostChild := b.markAwaited(f, r.Children)
	if hasLostChild || waiting.Missing < len(r.Children) {
		b.wait(f, b.now, "", r)
		return
	}
	waiting.IsFirst = true
	waiting.Children = len(r.Children)
	waiting.Until = step.Until
	waiting.Signal = r.Signal
	until := cmp.Or(step.Until, b.now.Add(longestWait))
	if len(step.Sources) > 0 {
		waiting.Missing = 1
		if recheck := b.nextRecheck(f, r); recheck.Before(until) {
			until = recheck
		}
	}
	b.waitFor(f, until, waiting, r)
}
