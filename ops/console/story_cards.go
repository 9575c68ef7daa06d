package console

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
)

// addCards gives each problem of a story one card. hasHeading says that the page is that of the story's first record.
func (data *storyPage) addCards(r *request, story ops.Story, problems *digest.Problems, hasHeading bool) {
	own := data.Record
	own.Note = problems.Note(own.Subject, own.Note)
	if v := data.Verdict; v != nil {
		sharesCard := hasHeading && !v.IsOwn && problems.Of(own.Subject) == problems.Of(v.Record.Subject)
		if sharesCard {
			v.Record.Note = strings.TrimSpace(v.Record.Note + " " + own.Note)
			own.Note = ""
			if shortError(own.Error) == v.Record.Error { // a record's own page has its whole error
				v.Record.Error = own.Error
			}
		}
		v.Record.Error = problems.CardError(v.Record.Subject, v.Record.Error)
		if sharesCard {
			v.OwnError = problems.CardError(own.Subject, own.Error)
			own.Error = ""
		}
	}
	if hasHeading && (data.Verdict == nil || !data.Verdict.IsOwn) {
		own.Error = problems.CardError(own.Subject, own.Error)
		switch {
		case own.Error == "" && story.Items[0].HeldDescendants > 0: // the problem is a descendant's, which has the card
			data.Caveat = strings.TrimSpace(data.Caveat + " " + own.Note)
		case own.Error != "" || own.Note != "":
			data.Own = &own
		}
	}
	for _, other := range r.rows(story.Items[1:]) {
		isStuck := stateOf(other.State).Tone == bad || (other.State == "paused" && story.Verdict.State != "paused")
		hasCard := other.Subject == story.Verdict.Subject || waitsForCall(other, story.Items)
		if len(data.Stuck) < maxConcerns && isStuck && !hasCard {
			other.Error = problems.CardError(other.Subject, shortError(other.Error))
			data.Stuck = append(data.Stuck, other)
		}
	}
}

// waitsForCall reports whether a job is in doubt about a call among the items. The call has the buttons that help.
func waitsForCall(job record, items []ops.Item) bool {
	return job.State == "in_doubt" && slices.ContainsFunc(items, func(i ops.Item) bool {
		return i.Cause == job.Subject && slices.Contains(i.Actions, ops.Found)
	})
}
