package console

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/ops"
)

// A verb has the words for an action.
type verb struct {
	Label       string
	BulkLabel   string // empty if each record needs a decision of its own
	Confirm     string // on the button that does it
	Done        string
	Consequence string
	IsFinal     bool // it can't be taken back
	NeedsTick   bool // the operator must also confirm that nothing is undone
	isRemedy    bool // it is the usual way to get work going again
}

// verbs are the actions that the console offers. Closing and erasing are left to the command.
var verbs = map[ops.Action]verb{
	ops.Retry: {
		Label: "Retry", Confirm: "Retry", BulkLabel: "Retry all", Done: "Retried", isRemedy: true,
		Consequence: "The work is tried again. Repair the cause first, or it fails the same way.",
	},
	ops.Run: {
		Label: "Run now", Confirm: "Run now", BulkLabel: "Run all now", Done: "Made due",
		Consequence: "The job is due at once. It still needs a worker, and waits for a paused trigger and for earlier jobs with its order key.",
	},
	ops.Cancel: {
		Label: "Cancel", Confirm: "Cancel for good", BulkLabel: "Cancel all", Done: "Cancelled", IsFinal: true,
		Consequence: "The job ends and is never run again. What it has done so far is not undone.",
	},
	ops.Undo: {
		Label: "Cancel and undo", Confirm: "Cancel and undo", BulkLabel: "Cancel and undo all", Done: "Cancelled with undoing", IsFinal: true,
		Consequence: "The flow cancels its children, runs the undos of its steps, such as a refund, and then ends. A step that may have had its effect gets its outcome first.",
	},
	ops.Abort: {
		Label: "End without undoing", Confirm: "End without undoing", BulkLabel: "End all without undoing", Done: "Ended without undoing", IsFinal: true, NeedsTick: true,
		Consequence: "The flow ends at once, and none of its undos runs: what it has charged or reserved stays so. Its children go on, and its parent is held. Usually you want to cancel and undo it instead.",
	},
	ops.GiveOutcome: {
		Label: "Give outcome", Confirm: "Give the outcome", Done: "Outcome given", IsFinal: true,
		Consequence: "The step is not tried again, and the flow goes on as if it had ended so. First find out what the step has really done.",
	},
	ops.Skip: {
		Label: "Skip", Confirm: "Skip for good", BulkLabel: "Skip all", Done: "Skipped", IsFinal: true,
		Consequence: "The effect or event that fails is left out, and its receiver never gets it. Later ones go on.",
	},
	ops.Pause: {
		Label: "Pause", Confirm: "Pause", BulkLabel: "Pause all", Done: "Paused",
		Consequence: "No more jobs of the trigger begin until somebody resumes it. Running jobs go on, and new ones are still recorded.",
	},
	ops.Resume: {
		Label: "Resume", Confirm: "Resume", BulkLabel: "Resume all", Done: "Resumed", isRemedy: true,
		Consequence: "The waiting jobs of the trigger can begin again.",
	},
	ops.Found: {
		Label: "It happened", Confirm: "Confirm that it happened", Done: "Resolved as happened", IsFinal: true,
		Consequence: "You confirm that the other system has carried out the call. It is not made again, and the work goes on.",
	},
	ops.Absent: {
		Label: "It did not happen", Confirm: "Make the call again", BulkLabel: "None happened", Done: "Resolved as not happened", IsFinal: true,
		Consequence: "You confirm that the other system has not carried out the call. It is made again: if you are wrong, it happens twice.",
	},
	ops.GiveUp: {
		Label: "Give up", Confirm: "Give up for good", BulkLabel: "Give up all", Done: "Given up", IsFinal: true,
		Consequence: "The message is never handled again, whether its call has happened or not.",
	},
}

// An actionPage is the data of action.html: the preview of an action on one record.
type actionPage struct {
	Verb          verb
	Record        record
	Cause         *record
	Call          string // how the other system knows the call
	IsOffered     bool
	NeedsEvidence bool
	OpenSteps     openSteps // only for an outcome
	Seen          string
	FormURL       string
	Form          decisionForm
}

// A decisionForm is what an operator has typed.
type decisionForm struct {
	Reason, Evidence string
	Outcome          outcomeForm
	Objection        string // why it was not accepted
}

func decisionFormOf(r *request, action ops.Action) decisionForm {
	form := decisionForm{Reason: strings.TrimSpace(r.PostForm.Get("reason")), Evidence: strings.TrimSpace(r.PostForm.Get("evidence"))}
	if action == ops.GiveOutcome {
		form.Outcome = outcomeFormOf(r)
	}
	text, isMalformed := malformedInput(countersign.CheckText("reason", form.Reason, audit.MaxReasonBytes))
	switch {
	case form.Reason == "":
		form.Objection = "Give a reason. It is kept in the audit log."
	case isMalformed:
		form.Objection = "The " + text + "."
	case action == ops.Found && form.Evidence == "":
		form.Objection = "Give the id under which the other system knows the call."
	case verbs[action].NeedsTick && r.PostForm.Get("without_undo") == "":
		form.Objection = "Tick the box to confirm that nothing is undone."
	case action == ops.GiveOutcome && !form.Outcome.isComplete():
		form.Objection = "Choose an outcome. A result and an error need their value."
	}
	return form
}

func previewAction(r *request) (response, error) {
	return actionResponse(r, http.StatusOK, decisionForm{})
}

// actionResponse shows a record as it is now, with the form if it offers the action.
func actionResponse(r *request, status int, form decisionForm) (response, error) {
	action := ops.Action(r.query.Get("action"))
	v, offered := verbs[action]
	if !offered {
		return response{}, errNoAction
	}
	story, err := r.store.story(r.Context(), countersign.Subject(r.query.Get("subject")), shortStory)
	if err != nil {
		return response{}, err
	}
	item := story.Items[0]
	data := actionPage{
		Verb: v, Record: r.record(item), IsOffered: slices.Contains(item.Actions, action), NeedsEvidence: action == ops.Found,
		Seen: item.Seen, FormURL: actionLink(item.Subject, action), Form: form,
	}
	if action == ops.GiveOutcome {
		data.OpenSteps = story.OpenSteps
	}
	if i := slices.IndexFunc(story.Items, func(other ops.Item) bool { return other.Subject == item.Cause }); i >= 0 {
		data.Cause = new(r.record(story.Items[i]))
	}
	if i := slices.IndexFunc(story.Entries, func(e ops.Entry) bool { return e.Subject == item.Subject && e.What == "called" }); i >= 0 {
		data.Call = story.Entries[i].Detail
	}
	if status == http.StatusBadRequest { // the operator has decided about the record as it was, and only corrects the form
		data.Seen = r.PostForm.Get("seen")
	}
	return response{status: status, template: "action", title: v.Label + ": " + data.Record.Label, data: data}, nil
}

func doAction(r *request) (response, error) {
	action := ops.Action(r.query.Get("action"))
	if _, offered := verbs[action]; !offered {
		return response{}, errNoAction
	}
	form := decisionFormOf(r, action)
	if form.Objection != "" {
		return actionResponse(r, http.StatusBadRequest, form)
	}
	item := ops.Item{Subject: countersign.Subject(r.query.Get("subject")), Seen: r.PostForm.Get("seen")}
	outcome, err := r.store.do(r.Context(), form.Outcome.addTo(ops.Decision{Action: action, Reason: form.Reason, Evidence: form.Evidence}), item)
	text, isMalformed := malformedInput(err)
	switch {
	case isMalformed:
		form.Objection = "The " + text + "."
		return actionResponse(r, http.StatusBadRequest, form)
	case err != nil:
		return response{}, err
	case outcome.Done > 0:
		if action == ops.Abort { // as the audit log has it
			action = ops.Cancel
		}
		return response{redirect: extend(storyLink(item.Subject), "done", string(action))}, nil
	case len(outcome.Refused) > 0:
		form.Objection = "Nothing was done. " + cmp.Or(outcome.Refused[0].Error, "The store has refused it.")
	default:
		form.Objection = "Nothing was done, because the record has changed since you looked at it. This is how it is now."
	}
	return actionResponse(r, http.StatusConflict, form)
}
