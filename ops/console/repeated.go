package console

import (
	"context"
	"encoding/json"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/rival"
)

// A double click sends a form twice, and the browser shows only the second answer. By then the first request has
// changed the record. The console keeps nothing between requests, so it recognises the first request by its act in the
// audit log.
//
// The browser also drops the first request. That must not stop what the operator has confirmed half-way, so a form is
// carried out with a context that does not end with its request, and the same form waits until that is done.

// maxFormWait is how long a request waits for an earlier one with the same form. The script waits for 30 seconds.
const maxFormWait = 3 * maxWorkTime

var errFormIsRunning = &problem{
	status: http.StatusConflict, Icon: "alert", Title: "This is still being done",
	Text:    "The same form was sent before, and the console goes on with it until it is done. Load this page again later.",
	Buttons: toOverview,
}

// runningForms are the forms that a console is carrying out. The zero value is empty.
type runningForms struct {
	mu    sync.Mutex
	ended map[string]chan struct{} // by the hash of a form; closed when its request has ended
}

// begin waits until no other request has the form. Call end afterwards.
func (f *runningForms) begin(form string) (end func(), err error) {
	tooLate, stopTimer := timer.Start(maxFormWait)
	defer stopTimer()
	for {
		ended, isFirst := f.join(form)
		if isFirst {
			return func() {
				f.mu.Lock()
				defer f.mu.Unlock()
				delete(f.ended, form)
				close(ended)
			}, nil
		}
		select {
		case <-ended:
		case <-tooLate:
			return nil, errFormIsRunning
		}
	}
}

func (f *runningForms) join(form string) (ended chan struct{}, isFirst bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if ended := f.ended[form]; ended != nil {
		return ended, false
	}
	if f.ended == nil {
		f.ended = map[string]chan struct{}{}
	}
	f.ended[form] = make(chan struct{})
	return f.ended[form], true
}

// serveForm carries out a parsed form. Each call of the store has its own timeout, so the request still ends.
func serveForm(r *request, page func(*request) (response, error)) (response, error) {
	end, err := r.forms.begin(digest.Of(r.operator.Name, r.URL.RawQuery, r.PostForm.Encode()))
	if err != nil {
		return response{}, err
	}
	defer end()
	r.Request = r.WithContext(context.WithoutCancel(r.Context()))
	return serve(r, page)
}

// hasLeft reports whether the browser has gone. Nobody will press Continue then, so work in steps goes on to its end.
func (r *request) hasLeft() bool { return r.browser.Err() != nil }

// actsSince returns the acts since a preview that isWanted accepts. It returns none for the zero time. After an error
// of the store it returns those that it has read, because a page must still say what its own request has done.
func (s operatorStore) actsSince(ctx context.Context, previewedAt time.Time, isWanted func(audit.Act) bool) (acts []audit.Act) {
	if previewedAt.IsZero() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	for req := (audit.ListActs{Since: previewedAt, Limit: audit.MaxPageLimit}); ; {
		page, err := s.db.ListActs(ctx, req)
		acts = append(acts, slices.DeleteFunc(page.Acts, func(act audit.Act) bool { return !isWanted(act) })...)
		if err != nil || page.Next == "" {
			return acts
		}
		req.After = page.Next
	}
}

// doneSince returns the records for which the operator has carried out a decision, with its reason, since a preview.
func (s operatorStore) doneSince(ctx context.Context, d ops.Decision, previewedAt time.Time) map[countersign.Subject]bool {
	isDone := map[countersign.Subject]bool{}
	for _, act := range s.actsSince(ctx, previewedAt, func(act audit.Act) bool {
		isKept := d.Action == ops.Keep && strings.HasPrefix(act.Reason, d.Reason+" - ") // a note follows the reason
		return act.Operator == s.operator.Name && act.Action == loggedAs(d.Action, act.Subject) && (isKept || hasReason(act.Reason, d.Reason))
	}) {
		isDone[act.Subject] = true
	}
	return isDone
}

// doubleClickWithin is how old that act can be. An operator who sends the form again later, after going back, wants
// another attempt, and must learn that there was none.
const doubleClickWithin = 10 * time.Second

// loggedAs returns the name that the audit log has for an action on a record.
func loggedAs(action ops.Action, subject countersign.Subject) string {
	switch {
	case action == ops.Abort:
		return string(ops.Cancel)
	case action == ops.Dismiss && recordOf(subject).Kind == countersign.DeliverySubject:
		return string(ack.Acknowledging)
	case action == ops.Retry && recordOf(subject).Kind == countersign.DeliverySubject:
		return string(ack.Reopen)
	}
	return string(action)
}

// hasJustDone reports whether the operator has carried out this very decision a moment ago. known is the time until
// which their form knew all acts on the record. After an error of the store, the answer is false.
func (s operatorStore) hasJustDone(ctx context.Context, d ops.Decision, seen ops.Item, known time.Time) bool {
	first := s.whoWasFirst(ctx, d.Action, known, seen)
	if len(first) == 0 {
		return false
	}
	act := first[0]
	if act.Operator != s.operator.Name || act.Action != loggedAs(d.Action, seen.Subject) || !hasReason(act.Reason, d.Reason) {
		return false
	}
	now, err := s.now(ctx)
	if err != nil || now.Sub(act.At) > doubleClickWithin {
		return false
	}
	switch d.Action { // the act has no values, and the operator can have gone back to correct one
	case ops.Found:
		return s.hasEvidence(ctx, seen.Subject, d.Evidence)
	case ops.GiveOutcome:
		return s.hasOutcome(ctx, seen.Subject, d)
	default:
		return true
	}
}

// hasReason reports whether an act's reason is the one that was typed. Some acts add details in parentheses.
func hasReason(logged, typed string) bool {
	return logged == typed || strings.HasPrefix(logged, typed+" (")
}

func (s operatorStore) hasEvidence(ctx context.Context, delivery countersign.Subject, evidence string) bool {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	_, names, err := delivery.Parse()
	if err != nil {
		return false
	}
	stored, err := s.db.GetEvidence(ctx, names[0])
	return err == nil && stored.Evidence == evidence
}

// hasOutcome reports whether the operator has given the step of a decision that decision's outcome.
func (s operatorStore) hasOutcome(ctx context.Context, flow countersign.Subject, d ops.Decision) bool {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	story, err := ops.Show(ctx, s.shown, flow, ops.ShowOptions{Payloads: true}) // no page gets this story
	return err == nil && slices.ContainsFunc(story.Entries, func(e ops.Entry) bool {
		isStep := e.StepLabel == d.Step || strings.HasPrefix(e.StepLabel, d.Step+" (round ")
		return isStep && e.Subject == flow && e.By == s.operator.Name && e.Error == d.Failure && isSameJSON(e.Payload, d.Result)
	})
}

// isSameJSON reports whether two texts differ at most in their layout. Both can be empty.
func isSameJSON(stored []byte, typed string) bool {
	decode := func(text string) (value any) {
		decoder := json.NewDecoder(strings.NewReader(text))
		decoder.UseNumber()
		_ = decoder.Decode(&value) // an empty text gives nil
		return value
	}
	return reflect.DeepEqual(decode(string(stored)), decode(typed))
}

// whoWasFirst returns the acts of other operators that have changed some records: see [rival.WhoWasFirst]. It returns
// none if they can't be read, because the page must still say that nothing was done.
func (s operatorStore) whoWasFirst(ctx context.Context, action ops.Action, after time.Time, items ...ops.Item) []ops.Act {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	first, _ := rival.WhoWasFirst(ctx, s.shown, action, items, after)
	return first
}

// storyForForm returns the story of a record, and the time up to which the form of an action knows the acts on it.
func (s operatorStore) storyForForm(ctx context.Context, subject countersign.Subject, action ops.Action) (ops.Story, time.Time, error) {
	if action != ops.Abort {
		story, err := s.story(ctx, subject, ops.ShowOptions{})
		return story, knownUntil(story), err
	}
	// [operatorStore.outdateUndone] needs the time at which the form was opened. A story can miss an earlier undo in a
	// long audit log, and with its time, no form could ever end that flow.
	opened, err := s.now(ctx)
	if err != nil {
		return ops.Story{}, time.Time{}, err
	}
	story, err := s.story(ctx, subject, ops.ShowOptions{})
	return story, opened, err
}

// knownUntil returns the time up to which a story has all acts on its record.
func knownUntil(story ops.Story) time.Time {
	known := time.UnixMicro(1)
	if story.Earlier > 0 {
		known = story.Entries[0].At.Add(-time.Microsecond)
	}
	for _, e := range story.Entries {
		if e.Stage == "act" && e.Subject == story.Items[0].Subject {
			known = e.At
		}
	}
	return known
}

// formatKnown returns the value of the parameter "known".
func formatKnown(known time.Time) string { return strconv.FormatInt(known.UnixMicro(), 10) }

// parseKnown is the inverse of [formatKnown]. It returns zero for a link, which has no such parameter.
func parseKnown(text string) time.Time {
	micros, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.UnixMicro(micros)
}
