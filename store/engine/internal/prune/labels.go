package prune

import (
	"context"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/labels"
)

// labels deletes the data subjects of records that are gone, with any policy, and whichever release has deleted those.
func (p *pruning) labels(ctx context.Context) (end bool, err error) {
	after := inspect.LabelledKey{Kind: inspect.LabelledKind(p.next.Store), A: p.next.Namespace, B: p.next.Name, C: p.next.Second}
	next, err := labels.Sweep(ctx, p.db, p.change, after, p.limit(prunedAtOnce))
	p.next.Store = string(next.Kind)
	p.next.Namespace = next.A
	p.next.Name = next.B
	p.next.Second = next.C
	return next == inspect.LabelledKey{}, err
}
