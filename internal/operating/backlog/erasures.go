package backlog

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/retention"
)

// listErasures asks the store or the one that it embeds, and each other store that its calls have come to.
func (r *reader) listErasures(ctx context.Context) (all []retention.Erasure, err error) {
	var asked port.Port
	if lister, ok := port.As[retention.Erasures](r.store); ok {
		all, err = ask(ctx, r, lister.ListErasures)
		if err == nil {
			asked = port.Of(lister)
		} else if !errors.Is(err, errors.ErrUnsupported) { // a store.Wrapper has the method even if its store has not
			return nil, err
		}
	}
	for _, p := range r.ports {
		lister, ok := p.Engine().(retention.Erasures)
		if !ok || p == asked {
			continue
		}
		erasures, err := ask(ctx, r, lister.ListErasures)
		if err != nil {
			return nil, err
		}
		for _, e := range erasures {
			if !slices.Contains(all, e) { // a wrapper's own method can have listed it
				all = append(all, e)
			}
		}
	}
	return all, nil
}

func (r *reader) readErasures(ctx context.Context) error {
	erasures, err := r.listErasures(ctx)
	for _, e := range erasures {
		p := Place{Kind: Erasure, Waiting: 1, Since: e.Since}
		p.addNote("if it was interrupted, prune finishes it")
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
