package command

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/actionrule"
)

// mostUndosChecked is how many flows of a bulk undo get a warning of their own. Each takes a whole story to read.
const mostUndosChecked = 50

// possibleUndoWarning is for a flow whose history was not read.
const possibleUndoWarning = actionrule.PossibleUndoWarning + " show tells whether that applies."

// readUndoWarning returns the [ops.Item].UndoWarning of a flow. A failed read must neither stop the undo nor look like
// good news, so it gives the general warning.
func (c *call) readUndoWarning(ctx context.Context, flow countersign.Subject) string {
	story, err := ops.Show(ctx, c.db, flow, ops.ShowOptions{Limit: 1})
	if _, isGone := errors.AsType[*ops.UnknownSubjectError](err); isGone {
		return ""
	}
	if err != nil {
		return possibleUndoWarning
	}
	return story.Items[0].UndoWarning
}

// undo carries out a decision to undo one flow, and returns the flow with its UndoWarning.
func (c *call) undo(ctx context.Context, d ops.Decision) (ops.Item, error) {
	// The undo wakes a held flow, which doesn't look held while a worker tries it. So read the warning before it.
	warning := c.readUndoWarning(ctx, d.Subject)
	flow, err := ops.Do(ctx, c.db, d)
	if err != nil {
		return flow, err
	}
	if warning == "" && !d.DryRun { // a running flow can have begun its irreversible step in between
		warning = c.readUndoWarning(ctx, d.Subject)
	}
	flow.UndoWarning = warning
	return flow, nil
}

// addUndoWarnings sets the UndoWarning of the first flows that a preview would undo, and notes a line for each.
func (c *call) addUndoWarnings(ctx context.Context, p *preview) {
	checked := 0
	for n := range p.Items {
		flow := &p.Items[n]
		if !isOffered(*flow, ops.Undo) {
			continue
		}
		if checked == mostUndosChecked {
			p.undoWarnings = append(p.undoWarnings, fmt.Sprintf("warning: only the first %d flows were checked. %s", checked, possibleUndoWarning))
			return
		}
		checked++
		flow.UndoWarning = c.readUndoWarning(ctx, flow.Subject)
		if flow.UndoWarning != "" {
			p.undoWarnings = append(p.undoWarnings, clean(fmt.Sprintf("warning: %s: %s", flow.Subject, flow.UndoWarning)))
		}
	}
}
