package console

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/actionrule"
)

// A kindPause is a notice of the overview: a job kind is paused for new tenants.
type kindPause struct {
	ops.KindPause
	Label   string
	Buttons []button
}

// kindPauses returns the notices for the kind with a name, or for all.
func (r *request) kindPauses(name string) (notices []kindPause, _ error) {
	ctx, cancel := context.WithTimeout(r.Context(), r.store.timeout)
	defer cancel()
	all, err := ops.ListKindPauses(ctx, r.store.shown)
	for _, p := range all {
		if name != "" && name != p.Trigger {
			continue
		}
		notice := kindPause{KindPause: p, Label: inspect.Label(p.Trigger)}
		if r.operator.MayAct {
			notice.Buttons = []button{{Label: verbs[ops.Resume].BulkLabel, URL: allTenantsLink(p.Trigger, ops.Resume)}}
		}
		notices = append(notices, notice)
	}
	return notices, err
}

// allTenantsLink leads to the preview of an action for a job kind in all tenants.
func allTenantsLink(trigger string, action ops.Action) string {
	return bulkLink(ops.Filter{Kind: countersign.TriggerSubject, Name: inspect.ExactName(trigger)}, action)
}

// doForNewTenants begins or ends the pauses for new tenants that belong to a bulk action, and notes them in the page.
// They come after the last part of its records.
func (p *bulkPage) doForNewTenants(r *request, isDryRun bool) error {
	if p.IsSelection || p.MoreURL != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), r.store.timeout)
	defer cancel()
	d := ops.Decision{Action: p.action, Operator: r.operator.Name, Reason: p.Form.Reason, DryRun: isDryRun}
	kinds, err := ops.DoForNewTenants(ctx, r.store.shown, d, p.Filter)
	p.NewTenants = actionrule.NewTenantsNote(p.action, len(kinds))
	p.isNewTenantsDone = err == nil && !isDryRun
	return err
}

// HasWork reports whether the form has something to send.
func (p *bulkPage) HasWork() bool {
	return len(p.Progress.Remaining) > 0 || (p.NewTenants != "" && !p.isNewTenantsDone) || p.Form.Objection != ""
}
