package durable

import (
	"context"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
)

// Decide must not change its state. If it does, as by calling Apply to try an event, a cached state gets that event twice, and later
// decisions rest on a state that the history doesn't have. So a host compares the state around its first decisions. After a change, it
// computes the state anew for each decision, which is slower but gives the right results.

const (
	// comparedDecisions is how many decisions a host compares for each type of command, so that it also sees the rare ones. Each reads the whole state twice.
	comparedDecisions = 1_000
	// comparedBytes makes the decision on a large state count as several: once more for so many bytes of its records.
	comparedBytes = 16 << 10
)

// purity is what a host knows about its machine's Decide.
type purity struct {
	compared     sync.Map // the *atomic.Int64 with the decisions so far, by the reflect.Type of their command
	changesState atomic.Bool
}

// comparedOf returns the counter of a type of command.
func (p *purity) comparedOf(command reflect.Type) *atomic.Int64 {
	counter, isKnown := p.compared.Load(command)
	if !isKnown {
		counter, _ = p.compared.LoadOrStore(command, new(atomic.Int64))
	}
	return counter.(*atomic.Int64)
}

// decideOn calls Decide. isIntact is false if the state must not be used again.
func (h *untypedHost) decideOn(ctx context.Context, known *cachedState, command untypedCommand) (d Decision[any], isIntact bool, err error) {
	if h.machine.mode == Snapshot || h.purity.changesState.Load() { // a snapshot may be changed into the new state
		d, err = command.decide(known.state)
		return d, false, err
	}
	compared := h.purity.comparedOf(command.dynamicType)
	if compared.Load() >= comparedDecisions {
		d, err = command.decide(known.state)
		return d, true, err
	}
	compared.Add(int64(1 + known.size/comparedBytes))
	before := digestOwnState(known.state)
	d, err = command.decide(known.state)
	if digestOwnState(known.state) == before {
		return d, true, err
	}
	h.purity.changesState.Store(true)
	h.cache.clear()
	warnOnce(ctx, "durable: Decide has changed its state, so this host caches no state and saves no checkpoint any more: "+
		"copy maps, slices and pointers before you change them or pass them to Apply", "the state has the type "+h.machine.stateType.String(), "owner", known.auth.Owner)
	return d, false, err
}

// warned has the latest *slog.Logger that has got each [warning]. It belongs to the process, because a host on a transaction lives
// for one call. Its keys name types and fields, so their number is bounded.
var warned sync.Map

type warning struct{ message, reason string }

// warnOnce logs a mistake in a machine, unless the default logger has got it before.
func warnOnce(ctx context.Context, message, reason string, attributes ...any) {
	logger := slog.Default()
	if before, _ := warned.Swap(warning{message, reason}, logger); before != logger {
		logger.WarnContext(ctx, message, append(attributes, "reason", reason)...)
	}
}
