package projection

import (
	"context"
	"errors"
	"iter"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
)

// Reconcile compares what a projection has stored for an owner with what its history says. The owner's head and the
// checkpoint are of one consistent read, and the history up to there never changes. It writes nothing: to ask for a
// repair, add the effect of [proof.RepairIntent] to the owner's next commit. It works for projections that [New] has made.
func Reconcile(ctx context.Context, s Backend, name string, facts FactFunc, owner string) (proof.Report, error) {
	if s == nil || facts == nil {
		return proof.Report{}, &countersign.MalformedError{Field: "store or function for facts", Reason: "is nil"}
	}
	return proof.ReconcileOwner(ctx, s, owner, func(r durable.Record) (*proof.Fact, error) { return facts(owner, r) },
		func(ctx context.Context) (proof.Checkpoint, error) { return Read(ctx, s, name, owner) })
}

// ReconcileAll reconciles all owners that have a history, one after another. If that fails for one of them, its report has
// only the owner, and the iteration goes on. An owner that a transaction holds at this moment can be left out.
func ReconcileAll(ctx context.Context, s Backend, name string, facts FactFunc) iter.Seq2[proof.Report, error] {
	return reconcileSome(ctx, s, name, facts, "")
}

// ReconcileAll is like the function [ReconcileAll], but only for the owners that the projection selects.
func (p *Projection) ReconcileAll(ctx context.Context) iter.Seq2[proof.Report, error] {
	if p == nil {
		p = &Projection{} // it has no store, which is reported
	}
	return reconcileSome(ctx, p.store, p.name, p.facts, p.o.IDPrefix)
}

func reconcileSome(ctx context.Context, s Backend, name string, facts FactFunc, idPrefix string) iter.Seq2[proof.Report, error] {
	return func(yield func(proof.Report, error) bool) {
		if s == nil {
			yield(proof.Report{}, &countersign.MalformedError{Field: "store", Reason: "is nil"})
			return
		}
		for m, err := range Moves(ctx, s, 0) {
			if err == nil && !strings.HasPrefix(m.Owner, idPrefix) {
				continue
			}
			var r proof.Report
			if err == nil {
				r, err = Reconcile(ctx, s, name, facts, m.Owner)
			}
			if _, none := errors.AsType[*proof.NoHistoryError](err); none {
				continue
			}
			if r.Owner = m.Owner; !yield(r, err) || m.Owner == "" {
				return
			}
		}
	}
}
