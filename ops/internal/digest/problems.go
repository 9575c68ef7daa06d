package digest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/inspect"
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

// Problems remembers what a page has said about each problem of a story. A job and its calls have one problem. Two
// jobs have two, even if their errors are the same.
type Problems struct {
	verdict model.Verdict
	jobs    map[countersign.Subject]countersign.Subject // of the calls, and of the deliveries of a gate
	inCards map[countersign.Subject][]string            // the errors above the timeline
	inRow   map[countersign.Subject]string              // the last error in the timeline
}

// NewProblems returns the problems of a page that shows the story's verdict, and no error yet.
func NewProblems(s model.Story) *Problems {
	p := &Problems{
		verdict: s.Verdict, jobs: map[countersign.Subject]countersign.Subject{},
		inCards: map[countersign.Subject][]string{}, inRow: map[countersign.Subject]string{},
	}
	for _, i := range s.Items {
		kind, _, _ := i.Subject.Parse()
		causeKind, _, _ := i.Cause.Parse()
		if kind == countersign.DeliverySubject && causeKind == countersign.JobSubject && !inspect.IsNewJob(i.Subject) {
			p.jobs[i.Subject] = i.Cause
		}
	}
	return p
}

// Of returns the record that stands for the problem of s: the job of a call, or else s itself.
func (p *Problems) Of(s countersign.Subject) countersign.Subject { return cmp.Or(p.jobs[s], s) }

// Note returns the note of a record, without what the verdict says.
func (p *Problems) Note(s countersign.Subject, note string) string {
	if p.verdict.State != string(jobwait.InDoubt) || p.Of(s) != p.Of(p.verdict.Subject) {
		return note
	}
	for _, doubt := range []string{wording.CallInDoubt, wording.JobInDoubt, wording.EffectInDoubt} {
		note = strings.ReplaceAll(note, doubt+" ", "")
	}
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
	return shown == other || strings.HasSuffix(shown, ": "+other) || failurelog.Shorten(shown) == other
}
