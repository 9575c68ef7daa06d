package console

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/actionrule"
)

// The console undoes a flow that has advanced since the operator saw it, because a busy flow runs again while the
// operator types a reason. A flow that was seen waiting for a signal is the exception. The operator may have chosen it
// for that wait, as with an unpaid order, and the payment can come while the form is open.

// isUndoOfWaitingFlow reports whether the action undoes a flow that the operator has seen waiting for a signal.
func isUndoOfWaitingFlow(action ops.Action, seen ops.Item) bool {
	return action == ops.Undo && seen.Wait == string(jobwait.Signal)
}

// pinWaitingFlows returns the items, in which each flow of [isUndoOfWaitingFlow] has lost the mark with which
// [ops.Decision].MayHaveAdvanced tolerates an advance. Such a flow has changed once it has run or its wait has ended.
func pinWaitingFlows(action ops.Action, items []ops.Item) []ops.Item {
	pinned := slices.Clone(items)
	for i, seen := range pinned {
		if isUndoOfWaitingFlow(action, seen) {
			pinned[i].Seen = selection.WithUndo(seen.Seen, "")
		}
	}
	return pinned
}

// outdatedToken is a Seen that no record has.
const outdatedToken = "outdated"

// outdateUndone keeps "End without undoing" from dropping the undo that a colleague has asked for after the time known.
// A flow's token shows an undo only after the flow's next run, so the function looks in the audit log. It replaces the
// Seen of such items, which then count as changed. It returns the time up to which it has read the log.
//
// It does nothing for other actions. Without a known time, every undo in the log counts.
func (s operatorStore) outdateUndone(ctx context.Context, action ops.Action, known time.Time, items []ops.Item) (time.Time, error) {
	if action != ops.Abort {
		return known, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	isUndone := map[countersign.Subject]bool{}
	readUntil := known
	req := audit.ListActs{Since: known, Limit: audit.MaxPageLimit}
	for {
		page, err := s.db.ListActs(ctx, req)
		if err != nil {
			return known, err
		}
		for _, act := range page.Acts {
			if act.Action == string(ops.Undo) && act.At.After(known) {
				isUndone[act.Subject] = true
			}
			readUntil = act.At
		}
		if page.Next == "" {
			break
		}
		req.After = page.Next
	}
	for n := range items {
		if isUndone[items[n].Subject] {
			items[n].Seen = outdatedToken
		}
	}
	return readUntil, nil
}

// Only the history of a flow says why an undo may fail, and each takes a whole story to read. So a preview reads
// minUndosChecked flows, and further ones until maxUndoCheckTime is over.
const (
	minUndosChecked  = 50
	maxUndoCheckTime = 2 * time.Second
)

// An undoWarning is an [ops.Item].UndoWarning, with the flows of a preview that have it.
type undoWarning struct {
	Text  string
	Flows []record
}

// An undoRisk counts the flows of a bulk undo that may not be undone. The form carries it to the result.
type undoRisk struct {
	Warned    int `json:",omitzero"`
	Unchecked int `json:",omitzero"`
}

// Summary is the warning about all of them, or is empty.
func (u undoRisk) Summary() string {
	var text string
	if u.Warned > 0 {
		text = count(u.Warned, "flow", "flows") + " may not be undone. "
	}
	if u.Unchecked > 0 {
		text += count(u.Unchecked, "flow was", "flows were") + " not checked. "
	}
	if text == "" {
		return ""
	}
	return text + actionrule.PossibleUndoWarning + " The timeline of each flow says what has become of it."
}

// checkUndos notes why some of the flows may not be undone. A failed read must neither stop the undo nor look like good
// news, so it leaves the remaining flows unchecked.
func (p *bulkPage) checkUndos(r *request, flows []ops.Item) {
	flows = slices.SortedStableFunc(slices.Values(flows), func(a, b ops.Item) int { return cmp.Compare(calmOf(a), calmOf(b)) })
	risk := &p.Progress.UndoRisk
	start := time.Now()
	for n, flow := range flows {
		if n >= minUndosChecked && time.Since(start) > maxUndoCheckTime {
			risk.Unchecked = len(flows) - n
			return
		}
		story, err := r.store.story(r.Context(), flow.Subject, ops.ShowOptions{Limit: 1})
		_, isGone := errors.AsType[*ops.UnknownSubjectError](err)
		switch {
		case isGone:
		case err != nil:
			risk.Unchecked = len(flows) - n
			return
		case story.Items[0].UndoWarning != "":
			risk.Warned++
			p.Preview.addUndoWarning(story.Items[0].UndoWarning, r.record(flow))
		}
	}
}

// calmOf ranks the flows that are least likely to have a step under way last.
func calmOf(flow ops.Item) int {
	if slices.Contains([]jobwait.Wait{jobwait.Sleeping, jobwait.Signal, jobwait.Scheduled}, jobwait.Wait(flow.Wait)) {
		return 1
	}
	return 0
}

func (p *preview) addUndoWarning(text string, flow record) {
	at := slices.IndexFunc(p.UndoWarnings, func(w undoWarning) bool { return w.Text == text })
	if at < 0 {
		at = len(p.UndoWarnings)
		p.UndoWarnings = append(p.UndoWarnings, undoWarning{Text: text})
	}
	p.UndoWarnings[at].Flows = append(p.UndoWarnings[at].Flows, flow)
}
