package console

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign/internal/operating/pasted"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
	"github.com/countersign/countersign/ops/internal/shell"
)

// A searchPage is the data of search.html. It has a story if all matches belong together, and otherwise lists them.
type searchPage struct {
	Text            string
	Story           *storyPage
	Verdicts        []*verdictCard // of several stories
	Records         []record
	HasUntold       bool // some of the records have the id itself, and are not in the story
	HasErased       bool // some of the stories are erased, and with them their causes
	HasMore         bool
	Note            string
	FindArgument    string // the text as a word of a shell, if the search has not looked at all jobs
	EraseURL        string
	EraseSubjectURL string
	HasTenant       bool // then data subjects are neither searched nor erased
	SubjectRecords  int  // that carry the text as their data subject
}

func showSearch(r *request) (response, error) {
	data := searchPage{Text: r.query.Get("q"), HasTenant: r.store.hasTenant()}
	res := response{template: "search", title: "Search", data: &data}
	id := pasted.Trim(data.Text)
	if id == "" {
		return res, nil
	}
	found, err := r.store.locate(r.Context(), id, r.storyOptions())
	if _, isNoID := malformedInput(err); err != nil && !isNoID { // what can't be an id finds nothing
		return response{}, err
	}
	listed := slices.Concat(found.Matches, found.Similar)
	if len(found.Stories) == 1 {
		data.Story = new(r.storyPage(found.Stories[0], false))
		r.offerRetryOfAll(data.Story.Verdict, found.Stories[0].Items[0])
		data.Story.MoreURL = r.moreLink(link("page", "search", "q", id))
		untold := slices.DeleteFunc(found.Matches, func(match ops.Item) bool {
			return slices.ContainsFunc(found.Stories[0].Items, func(i ops.Item) bool { return i.Subject == match.Subject })
		})
		data.HasUntold = len(untold) > 0
		listed = slices.Concat(untold, found.Similar)
	} else {
		for _, story := range found.Stories {
			card := r.verdictOf(story)
			r.offerRetryOfAll(card, story.Items[0])
			data.Verdicts = append(data.Verdicts, card)
		}
	}
	data.Records = r.rows(listed)
	data.HasErased = slices.ContainsFunc(found.Stories, func(s ops.Story) bool { return s.Verdict.State == "erased" })
	data.SubjectRecords, res.cause = r.store.countOfDataSubject(r.Context(), id)
	if res.cause != nil && len(found.Matches) == 0 { // otherwise the operator still needs the matches
		return response{}, res.cause
	}
	data.HasMore = found.HasMore
	data.Note = found.Note
	if found.IsPartial {
		data.FindArgument = shell.Quote(id)
	}
	if r.operator.MayErase { // that page also finds the id as a part of a name
		data.EraseURL = link("page", "erase", "id", id)
	}
	if r.operator.MayErase && !data.HasTenant {
		data.EraseSubjectURL = subjectErasureLink(id)
	}
	return res, nil
}

// countOfDataSubject counts the records that carry a data subject. It is 0 for a text that can't be one, and for a
// console that does not show the whole store.
func (s operatorStore) countOfDataSubject(ctx context.Context, subject string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	found, err := ops.EraseDataSubject(ctx, s.shown, ops.Decision{DryRun: true}, subject, nil)
	if _, isNoSubject := malformedInput(err); isNoSubject || errors.Is(err, errors.ErrUnsupported) {
		return 0, nil
	}
	return digest.CountRecords(found), err
}

func (s operatorStore) locate(ctx context.Context, text string, shown ops.ShowOptions) (ops.Location, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	shown.Payloads = s.operator.MaySeePayloads
	found, err := ops.Locate(ctx, s.shown, text, ops.LocateOptions{ShowOptions: shown, Bounded: true})
	s.hideErrors(found.Matches)
	s.hideErrors(found.Similar)
	for _, story := range found.Stories {
		s.hideErrors(story.Items)
		for i := range story.Entries {
			s.hide(&story.Entries[i].Error)
		}
	}
	return found, err
}
