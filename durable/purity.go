package durable

import (
	"context"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign/internal/port"
)

// Decide must not change its state. If it does, as by calling Apply to try an event, a state that is used again gets
// that event twice, and later decisions rest on a state that the history doesn't have. A host uses a state again from
// its cache, and after a conflict. So hosts hash the state before and after the first decisions. A host that sees a
// change computes the state anew for each decision, which is slower but gives the right results.
//
// The hash also reads what the state points to, such as a shared price list. These rules limit its cost:
//
//   - The budget belongs to the process, because a host can live for a single call. Each type of command has its own
//     budget, so that rare commands are compared too.
//   - Hosts on transactions have a separate budget, because hosts with a cache need the comparison most.
//   - A host that does not cache compares nothing once a state was large. After a conflict, it reads the owner again.
//
// A state is used again only if it was compared, or if a whole budget was spent and no host has seen a change.

const (
	// comparedDecisions is a budget, in decisions on small states.
	comparedDecisions = 1_000
	// comparedBytes is the size from which a state is large. Hashing so many bytes costs as much as one more decision.
	comparedBytes = 16 << 10
)

// purities has the *[purity] of each [purityKey]. The keys name code and types, so their number is bounded.
var purities sync.Map

// A purityKey identifies one type of command of one machine.
type purityKey struct {
	decideCode              uintptr
	state, command, wrapped reflect.Type
}

// purity is what the process knows about the decisions on one type of command.
type purity struct {
	spentOnBackends     atomic.Int64
	spentOnTransactions atomic.Int64
	sawChange           atomic.Bool
	sawLargeState       atomic.Bool
}

// purityOf returns the record of a command's type, and the counter that this host's comparisons are charged to.
func (h *untypedHost) purityOf(command untypedCommand) (p *purity, spent *atomic.Int64) {
	outer, wrapped := command.dynamicType()
	key := purityKey{h.machine.decideCode, h.machine.stateType, outer, wrapped}
	entry, isKnown := purities.Load(key)
	if !isKnown {
		entry, _ = purities.LoadOrStore(key, new(purity))
	}
	p = entry.(*purity)
	if !h.isDurable() {
		// A wrapper can hide its transaction. Its hosts then spend the other budget, but still share what they find.
		if engine := port.Of(h.store); engine != nil && engine.IsTx() {
			return p, &p.spentOnTransactions
		}
	}
	return p, &p.spentOnBackends
}

// decideOn calls Decide, and sets known.mayBeChanged if the state must not be used again.
func (h *untypedHost) decideOn(ctx context.Context, known *cachedState, command untypedCommand) (Decision[any], error) {
	if h.machine.mode == Snapshot || h.changesState.Load() { // a snapshot may be changed into the new state
		known.mayBeChanged = true
		return h.machine.decisionOn(known.state, command.value)
	}
	p, spent := h.purityOf(command)
	switch {
	case spent.Load() >= comparedDecisions:
		known.mayBeChanged = p.sawChange.Load()
		return h.machine.decisionOn(known.state, command.value)
	case p.sawLargeState.Load() && !h.isDurable():
		known.mayBeChanged = true
		return h.machine.decisionOn(known.state, command.value)
	}
	before, size := digestOwnState(known.state)
	if size >= comparedBytes {
		p.sawLargeState.Store(true)
	}
	d, err := h.machine.decisionOn(known.state, command.value)
	if after, _ := digestOwnState(known.state); after != before {
		p.sawChange.Store(true)
		h.stopCaching(ctx, known)
	}
	spent.Add(int64(1 + 2*size/comparedBytes))
	return d, err
}

// stopCaching is the host's answer to a Decide that has changed a state.
func (h *untypedHost) stopCaching(ctx context.Context, changed *cachedState) {
	changed.mayBeChanged = true
	changed.unsaved = nil
	h.changesState.Store(true)
	h.cache.clear()
	warnOnce(ctx, "durable: Decide has changed its state, so this host caches no state and saves no checkpoint any more: "+
		"copy maps, slices and pointers before you change them or pass them to Apply", "the state has the type "+h.machine.stateType.String(), "owner", changed.auth.Owner)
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
