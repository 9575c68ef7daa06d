package console

import (
	"context"
	"errors"
	"net/http"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
)

// A problem is a page that says what went wrong, and what the reader can do.
type problem struct {
	status  int
	Icon    string
	Title   string
	Text    string
	Quote   string // what was asked for, or what is wrong with it
	Hints   []string
	Buttons []button
}

func (p *problem) Error() string { return p.Title }

var toOverview = []button{{Label: "Go to the overview", URL: overviewLink}}

var (
	errNoPage = &problem{
		status: http.StatusNotFound, Icon: "search", Title: "There is no such page",
		Text: "The link may be cut off, or come from another version of the console.", Buttons: toOverview,
	}
	errReadOnly = &problem{
		status: http.StatusForbidden, Icon: "lock", Title: "You may only read",
		Text: "Nothing was changed. Send this page's link to somebody who may act.", Buttons: toOverview,
	}
	errMayNotAct = &problem{
		status: http.StatusForbidden, Icon: "lock", Title: "Your rights don't include this action",
		Text: errReadOnly.Text, Buttons: toOverview,
	}
	errErrorFilter = &problem{
		status: http.StatusForbidden, Icon: "lock", Title: "You may not filter by error",
		Text:    "Errors are hidden from you, because they can quote a payload. A filter would reveal them.",
		Buttons: []button{{Label: "See all that needs attention", URL: listLink("")}},
	}
	errMethod = &problem{
		status: http.StatusMethodNotAllowed, Icon: "lock", Title: "This page does not take such a request",
		Text: "Nothing was changed.", Buttons: toOverview,
	}
	errOtherOrigin = &problem{
		status: http.StatusForbidden, Icon: "lock", Title: "The request does not come from this console",
		Text: "Nothing was changed. Only the console's own forms can change something.",
		Hints: []string{
			"If you have used one, a proxy is in the way. Let it pass on the browser's host with its port, in Host or X-Forwarded-Host, or use HTTPS.",
			"In nginx, that is: proxy_set_header Host $http_host. The usual $host has no port.",
		},
		Buttons: toOverview,
	}
	errLargeValue = &problem{
		status: http.StatusBadRequest, Icon: "alert", Title: "The form is too large",
		Text: "Nothing was changed. A result or a signal can have 1 MiB at most.", Buttons: toOverview,
	}
	errBadForm = &problem{
		status: http.StatusBadRequest, Icon: "alert", Title: "The form can't be read",
		Text: "Nothing was changed. Go back, load the page again, and send it once more.", Buttons: toOverview,
	}
	errNoAction = &problem{
		status: http.StatusBadRequest, Icon: "alert", Title: "The console has no such action",
		Text: "Nothing was changed. To close a record, use the command countersign. Erasing has a page and a right of its own.", Buttons: toOverview,
	}
)

// failure returns the page for an error.
func failure(r *request, err error) response {
	res := response{template: "problem"}
	p := requestProblem(err)
	if p == nil {
		p = databaseProblem(err)
		p.Buttons = []button{{Label: "Try again", URL: "?" + r.query.Encode(), IsPrimary: true}}
		res.cause = err
	}
	if p == errReadOnly && (r.operator.MayErase || r.operator.MayChangeLimits) {
		p = errMayNotAct
	}
	res.status = p.status
	res.title = p.Title
	res.data = p
	return res
}

// requestProblem returns nil if the request is not to blame for an error.
func requestProblem(err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}
	if unknown, ok := errors.AsType[*ops.UnknownSubjectError](err); ok {
		p := &problem{
			status: http.StatusNotFound, Icon: "search", Title: "There is no such record", Quote: string(unknown.Subject),
			Text: "This store has nothing under the name:",
			Hints: []string{
				"A retention policy may have deleted it.",
				"Its transaction may have been rolled back, or not have committed yet.",
				"The link may be cut off, or belong to the console of another database.",
			},
			Buttons: toOverview,
		}
		if _, names, err := unknown.Subject.Parse(); err == nil {
			search := button{Label: "Search for its id", URL: link("page", "search", "q", names[len(names)-1]), IsPrimary: true}
			p.Buttons = append([]button{search}, toOverview...)
		}
		return p
	}
	if unsupported, ok := errors.AsType[*store.UnsupportedError](err); ok {
		return &problem{
			status: http.StatusNotImplemented, Icon: "database", Title: "This store can't do that",
			Text: "The store, or a wrapper around it, lacks:", Quote: unsupported.Capability, Buttons: toOverview,
		}
	}
	if text, ok := malformedInput(err); ok {
		return &problem{status: http.StatusBadRequest, Icon: "alert", Title: "The link is not valid", Text: "It may be cut off, or too old.", Quote: text, Buttons: toOverview}
	}
	return nil
}

// malformedInput returns what is wrong with a value, without the text of errors that wrap it.
func malformedInput(err error) (string, bool) {
	if !errors.Is(err, countersign.ErrMalformed) {
		return "", false
	}
	if malformed, ok := errors.AsType[*countersign.MalformedError](err); ok {
		return malformed.Field + " " + malformed.Reason, true
	}
	if limit, ok := errors.AsType[*countersign.LimitError](err); ok {
		return limit.Field + " has more than " + formatNumber(int(limit.Limit)) + " " + limit.Unit, true
	}
	return "", false
}

// databaseProblem never quotes the error: that of a driver or a wrapper can have a password or stored data.
func databaseProblem(err error) *problem {
	const inLog = "The log of the process that serves this console has the whole error."
	p := &problem{status: http.StatusServiceUnavailable, Icon: "database"}
	_, isOtherSchema := errors.AsType[*store.SchemaVersionError](err)
	_, isUnusable := errors.AsType[*store.UnusableError](err)
	switch {
	case errors.Is(err, countersign.ErrUnknownOutcome):
		p.Title = "It is not known whether that was done"
		p.Text = "The connection to the database was lost during the commit."
		p.Hints = []string{"Try again when it is back. What was done already is not done twice.", inLog}
	case errors.Is(err, countersign.ErrClosed):
		p.Title = "The database is closed"
		p.Text = "This process has closed its handle of the database."
		p.Hints = []string{"It may be shutting down. Try again in a moment.", "If this stays, the program closes the store while it still serves the console."}
	case isOtherSchema:
		p.Title = "The database belongs to another version"
		p.Text = "Its tables don't fit the library of this process."
		p.Hints = []string{"Run countersign migrate, or deploy the newer version.", inLog}
	case isUnusable:
		p.Title = "The database can't be used"
		p.Text = "It answers, but refuses the requests of this process."
		p.Hints = []string{"Check its permissions, and that no import is unfinished.", inLog}
	case errors.Is(err, countersign.ErrRefused):
		p.status = http.StatusInternalServerError
		p.Title = "The stored data can't be read"
		p.Text = "The database answers, but the library refuses what it has found."
		p.Hints = []string{"Run countersign verify.", inLog}
	default:
		p.Title = "The database does not answer"
		p.Text = "So nobody knows whether work moves. Your workers may not reach it either. What they have committed is safe."
		p.Hints = []string{"Check that the server runs, and that this machine can reach it."}
		if errors.Is(err, context.DeadlineExceeded) {
			p.Hints = append(p.Hints, "If it is only slow, look for long transactions and a full connection pool, or raise Options.Timeout.")
		}
		p.Hints = append(p.Hints, inLog)
	}
	return p
}
