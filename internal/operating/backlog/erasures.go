package backlog

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/retention"
)

// listErasures asks the store itself, or else each store that its other calls have come to.
func (r *reader) listErasures(ctx context.Context) (all []retention.Erasure, _ error) {
	_, hasMethod := r.store.(retention.Erasures)
	if lister, ok := port.As[retention.Erasures](r.store); hasMethod || (ok && len(r.ports) < 2) {
		erasures, err := ask(ctx, r, lister.ListErasures)
		if !errors.Is(err, errors.ErrUnsupported) { // a store.Wrapper has the method even if its store has not
			return erasures, err
		}
	}
	for _, p := range r.ports {
		if lister, ok := p.Engine().(retention.Erasures); ok {
			erasures, err := ask(ctx, r, lister.ListErasures)
			if err != nil {
				return nil, err
			}
			all = append(all, erasures...)
		}
	}
	return all, nil
}

func (r *reader) readErasures(ctx context.Context) error {
	erasures, err := r.listErasures(ctx)
	for _, e := range erasures {
		p := Place{Kind: Erasure, Waiting: 1, Since: e.Since, Note: "if it was interrupted, prune finishes it"}
		if e.Owner == "" {
			p.Name = string(countersign.NewSubject("namespace", e.Namespace.EventStore, e.Namespace.Name))
		} else {
			p.Oldest = countersign.NewSubject(countersign.OwnerSubject, e.Owner)
			p.Name = string(p.Oldest)
		}
		r.add(p)
	}
	return err
}
