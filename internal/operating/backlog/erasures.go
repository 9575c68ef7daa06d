package backlog

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/retention"
)

func (r *reader) readErasures(ctx context.Context) error {
	lister, ok := r.store.(retention.Erasures)
	if !ok {
		return nil
	}
	erasures, err := ask(ctx, r, lister.ListErasures)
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
