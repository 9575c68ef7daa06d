package console

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/actionrule"
)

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
