package console

import (
	"slices"

	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
)

// A verdictCard is the data of the template "verdict".
type verdictCard struct {
	Text     string
	Footnote string // about the limits of the search
	Tone     tone
	Icon     string
	Record   record // that decides, with the buttons that help
	Call     string // how the other system knows a call in doubt
	OwnError string // of the page's own record, if that has the same problem in other words

	IsOwn bool // the record is the one whose story the page shows
}

// verdictTones are those of the verdicts that don't need attention. The others are neutral.
var verdictTones = map[string]tone{"done": good, "running": busy, "waiting": busy, "retrying": warning, "failed": warning}

// verdictOf returns nil for a story without a verdict.
func (r *request) verdictOf(story ops.Story) *verdictCard {
	v := story.Verdict
	at := slices.IndexFunc(story.Items, func(i ops.Item) bool { return i.Subject == v.Subject })
	if at < 0 {
		return nil
	}
	card := &verdictCard{Tone: neutral, Icon: "search", Record: r.rows(story.Items[at : at+1])[0], IsOwn: at == 0}
	card.Text, card.Footnote = digest.Headline(v)
	card.Record.Note = digest.NewProblems(story).Note(v.Subject, card.Record.Note)
	if known, hasTone := verdictTones[v.State]; hasTone {
		card.Tone = known
	}
	if v.NeedsAttention {
		card.Tone = bad
	}
	switch card.Tone {
	case good:
		card.Icon = "check"
	case warning, bad:
		card.Icon = "alert"
	case busy, neutral:
		card.Icon = card.Record.Kind
	}
	if !card.IsOwn { // its own story has all of it
		card.Record.Error = shortError(card.Record.Error)
	}
	if v.State == "paused" {
		card.Record.Buttons = r.resumeButtons(story.Items, story.Items[at])
	}
	if slices.Contains(story.Items[at].Actions, ops.Found) {
		card.Call = callOf(story, v.Subject)
	}
	return card
}

// offerRetryOfAll adds the retry of a flow to a verdict about another record, if the flow waits for several held ones.
// A search needs that, because it has no heading with the flow's own buttons. card can be nil.
func (r *request) offerRetryOfAll(card *verdictCard, flow ops.Item) {
	if card == nil || card.IsOwn || flow.HeldDescendants < 2 || !r.operator.MayAct {
		return
	}
	all := button{Label: "Retry all " + count(flow.HeldDescendants, "held flow", "held flows"), URL: actionLink(flow.Subject, ops.Retry)}
	for i, b := range card.Record.Buttons {
		if b.URL == actionLink(card.Record.Subject, ops.Retry) {
			all.IsPrimary = b.IsPrimary && len(flow.OldDescendants) == 0
			card.Record.Buttons[i].IsPrimary = false
		}
	}
	card.Record.Buttons = slices.Insert(card.Record.Buttons, 0, all)
}

// resumeButtons returns the buttons of the paused job kind for which a job waits.
func (r *request) resumeButtons(items []ops.Item, job ops.Item) []button {
	at := slices.IndexFunc(items, func(i ops.Item) bool { return i.State == "paused" && i.Name == job.Name && i.Tenant == job.Tenant })
	if at < 0 {
		return nil
	}
	return r.record(items[at]).Buttons
}
