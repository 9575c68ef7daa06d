package record

import (
	"context"
	"slices"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
)

// An outboxReader reads the store that has the outbox, which a wrapper can keep apart from the jobs.
type outboxReader struct {
	inspect.OriginReader // nil if DB leads to no store of the engine, or to several

	isReached bool
}

// FindSent returns the outbox messages that have a cause, if the caller may see them. It takes its reads from WorkLeft.
// canFind is false if the store has no such search.
func (v *View) FindSent(ctx context.Context, req inspect.FindSent) (sent inspect.Sent, canFind bool, err error) {
	if !v.outbox.isReached {
		p, err := inspect.ReachEffects(ctx, v.DB)
		if err != nil && !port.IsHidden(err) {
			return sent, false, err
		}
		v.outbox.isReached = true
		if p != nil {
			v.outbox.OriginReader, _ = p.NewReader().(inspect.OriginReader)
		}
	}
	if v.outbox.OriginReader == nil {
		return sent, false, nil
	}
	req.IsThorough = req.IsThorough || v.IsScan
	if sent, err = v.outbox.FindSent(ctx, req); err != nil {
		return sent, true, err
	}
	v.WorkLeft -= sent.Work
	sent.Effects = slices.DeleteFunc(sent.Effects, func(e inspect.SentEffect) bool { return !v.ShowsEffect(e.Owner, e.Tenant) })
	return sent, true, nil
}
