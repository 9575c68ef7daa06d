package occurrence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port"
)

// throttle pauses a limit, and lets the job wait. If the job can't pause that limit, it waits all the same, because the other side has
// asked for that. The mistake then becomes its last error.
func (t *task) throttle(ctx context.Context, throttle *jobstep.Throttle) error {
	req := ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease, Delay: throttle.Delay}
	mistake := t.checkThrottle(throttle)
	if mistake == nil {
		req.Throttles = throttle.Limit
	} else {
		ctx = port.Mark(ctx, func(m *port.Marks) { m.Setback = jobwait.Setback{Wait: jobwait.Retrying, Error: mistake.Error()} })
	}
	return t.release(ctx, req, cmp.Or(mistake, error(throttle)))
}

// checkThrottle logs and returns why the job can't pause a limit, or returns nil.
func (t *task) checkThrottle(throttle *jobstep.Throttle) (mistake error) {
	kind := t.Trigger
	if compensated, ok := strings.CutSuffix(kind, GiveUpTrigger("")); ok && t.claim.Definitions[compensated].GivesUp {
		kind = compensated
	}
	options, isTyped := t.options[kind]
	isListed := slices.ContainsFunc(options.Limits, func(l *Limit) bool { return l.Name() == throttle.Limit })
	switch {
	case isListed:
		return nil
	case throttle.Limit == "":
		mistake = errors.New("no limit is paused, because Throttled was called on a nil *Limit: make it with NewLimit")
	case !isTyped:
		t.log().Warn("worker: a job without a definition was throttled, which pauses the limit only if another worker defines it", "error", fmt.Sprint(throttle))
		return nil
	default:
		mistake = fmt.Errorf("the limit %.80q is not paused, because %.80q does not list it: add it to the Limits in the options", throttle.Limit, kind)
	}
	t.log().Error("worker: a throttled job can't pause its limit", "error", mistake)
	return mistake
}
