package digest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// Headline divides the text of a verdict into the finding, and a footnote about the limits of the search.
func Headline(v model.Verdict) (headline, footnote string) {
	headline, isCut := strings.CutSuffix(v.Text, " "+wording.SearchIsCut)
	if isCut {
		footnote = wording.SearchIsCut
	}
	return headline, footnote
}

// Problems remembers what a page has said about each problem of a story. A job and its calls have one problem, and so
// have a child and the parent that fails with its error. Other jobs have one each, even if their errors are the same.
type Problems struct {
	doubts  map[countersign.Subject]bool                // that the page has told
	jobs    map[countersign.Subject]countersign.Subject // of the calls, the deliveries of a gate, and such children
	inCards map[countersign.Subject][]string            // the errors above the timeline
	inRow   map[countersign.Subject]string              // the last error in the timeline
}

// NewProblems returns the problems of a page that shows the story's verdict, and no error yet.
func NewProblems(s model.Story) *Problems {
	p := &Problems{
		doubts: map[countersign.Subject]bool{}, jobs: map[countersign.Subject]countersign.Subject{},
		inCards: map[countersign.Subject][]string{}, inRow: map[countersign.Subject]string{},
	}
	for _, i := range s.Items {
		kind, _, _ := i.Subject.Parse()
		causeKind, _, _ := i.Cause.Parse()
		if kind == countersign.DeliverySubject && causeKind == countersign.JobSubject && !inspect.IsNewJob(i.Subject) {
			p.jobs[i.Subject] = i.Cause
		}
		_, _, isChild := jobstep.ParseChildID(i.OwnID)
		hasItsError := func(parent model.Item) bool { return parent.Subject == i.Cause && quotes(parent.Error, i.Error) }
		if isChild && i.State == "failed" && slices.ContainsFunc(s.Items, hasItsError) {
			p.jobs[i.Subject] = i.Cause
		}
	}
	p.doubts[p.Of(s.Verdict.Subject)] = s.Verdict.State == string(jobwait.InDoubt)
	return p
}

// Of returns the record that stands for the problem of s: the topmost job that has it, or else s itself.
func (p *Problems) Of(s countersign.Subject) countersign.Subject {
	for range len(p.jobs) { // an application can set causes in a circle
		s = cmp.Or(p.jobs[s], s)
	}
	return s
}

// Note returns the note of a record, without a doubt that the verdict or an earlier note has told.
func (p *Problems) Note(s countersign.Subject, note string) string {
	rest := note
	for _, doubt := range []string{wording.CallInDoubt, wording.JobInDoubt, wording.EffectInDoubt} {
		rest = strings.ReplaceAll(rest, doubt+" ", "")
	}
	if p.doubts[p.Of(s)] {
		return rest
	}
	p.doubts[p.Of(s)] = rest != note
	return note
}

// CardError returns the error to show with a record above the timeline, or "" if the page has it already.
func (p *Problems) CardError(s countersign.Subject, text string) string {
	if p.isInCard(s, text) {
		return ""
	}
	p.inCards[p.Of(s)] = append(p.inCards[p.Of(s)], text)
	return text
}

// RowError returns the error to show in a row of the timeline, or "" if a card or the problem's last error is the same.
func (p *Problems) RowError(e model.Entry) string {
	if e.Error == "" || p.isInCard(e.Subject, e.Error) || quotes(p.inRow[p.Of(e.Subject)], e.Error) {
		return ""
	}
	p.inRow[p.Of(e.Subject)] = e.Error
	return e.Error
}

func (p *Problems) isInCard(s countersign.Subject, text string) bool {
	return slices.ContainsFunc(p.inCards[p.Of(s)], func(shown string) bool { return quotes(shown, text) })
}

// quotes reports whether a shown error is another one, wraps it, or is its longer form.
func quotes(shown, other string) bool {
	core := strings.TrimPrefix(other, flowstore.FailedErrorPrefix) // a parent wraps its child's error without these words
	return strings.Contains(": "+shown+": ", ": "+core+": ") || failurelog.Shorten(shown) == other
}
