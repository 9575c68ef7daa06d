package console

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/ratetext"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

var limitsRoute = route{get: showLimits, post: changeLimits, refuse: needsMayChangeLimits}

var errMayNotChangeLimits = &problem{
	status: http.StatusForbidden, Icon: "lock", Title: "You may not change limits",
	Text:    "Nothing was changed. Send this page's link to somebody who may.",
	Hints:   []string{"Changing limits is a right of its own: Operator.MayChangeLimits."},
	Buttons: []button{{Label: "See the limits of all job kinds", URL: listLink(countersign.TriggerSubject)}},
}

func needsMayChangeLimits(o Operator) error {
	if !o.MayChangeLimits {
		return errMayNotChangeLimits
	}
	return nil
}

// limitsLink leads to the form of one job kind in one tenant.
func limitsLink(subject countersign.Subject) string {
	return link("page", "limits", "subject", string(subject))
}

// A limitsPage is the data of limits.html. It has either one job kind with its form, or several to choose from.
type limitsPage struct {
	Kind      *kindLimits
	Form      limitsForm
	IsSaved   bool
	IsResumed bool // the operator has ended the pause

	Choices []kindLimits
	Pager   pager
}

// kindLimits are the limits of a job kind as the page shows them.
type kindLimits struct {
	Label, URL        string
	Tenant            string // empty for the default
	Concurrency, Rate limit
	HasCode           bool
	LastChange        *ops.Act

	// These are of a named limit, or of its key.
	Named       inspect.LimitAddress
	PausedUntil time.Time
}

// A limit is one value in words. Code is empty if the store does not know what the code says.
type limit struct {
	Value, Code string
	From        ops.LimitSource
}

// IsOverride reports whether an operator's value holds against the program.
func (l limit) IsOverride() bool { return l.From == ops.FromOverride }

// IsConfigured reports whether the value was set outside the options, but the program can change it.
func (l limit) IsConfigured() bool { return l.From == ops.FromConfigure }

// HasOverride reports whether one of the limits is an override.
func (k kindLimits) HasOverride() bool { return k.Concurrency.IsOverride() || k.Rate.IsOverride() }

// FollowsProgram reports whether the store is sure that no limit is an override.
func (k kindLimits) FollowsProgram() bool { return k.Concurrency.From != "" && !k.HasOverride() }

// CanReset reports whether a reset would change anything.
func (k kindLimits) CanReset() bool {
	isConfigured := k.Concurrency.IsConfigured() || k.Rate.IsConfigured()
	if k.Named.Name != "" {
		return k.HasOverride()
	}
	return k.HasOverride() || (k.HasCode && isConfigured)
}

func kindLimitsOf(k ops.LimitUse) kindLimits {
	shown := kindLimits{Label: inspect.Label(k.Name), URL: limitsLink(k.Subject), HasCode: k.Code != nil, LastChange: k.LastChange}
	shown.Concurrency = limit{Value: formatConcurrency(k.Concurrency), From: k.ConcurrencyFrom}
	shown.Rate = limit{Value: ratetext.Limit(k.RateLimit), From: k.RateLimitFrom}
	if k.Code != nil {
		shown.Concurrency.Code = formatConcurrency(k.Code.Concurrency)
		shown.Rate.Code = ratetext.Limit(k.Code.RateLimit)
	}
	if k.Tenant != countersign.DefaultScope().Namespace {
		shown.Tenant = k.Tenant
	}
	if address, isNamed := inspect.ParseLimitSubject(k.Subject); isNamed {
		shown.Label = address.Name
		shown.Named = address
		shown.PausedUntil = k.PausedUntil
	}
	return shown
}

func formatConcurrency(n int) string {
	if n == 0 || n == occurrence.Unlimited {
		return ratetext.Concurrency(n)
	}
	return formatNumber(n)
}

func showLimits(r *request) (response, error) {
	f := ops.Filter{Trigger: countersign.Subject(r.query.Get("subject")), Name: r.query.Get("name"), Tenant: r.query.Get("tenant")}
	kinds, err := r.store.limitUses(r.Context(), f)
	if err != nil {
		return response{}, err
	}
	if len(kinds) == 1 {
		data := limitsPage{Kind: new(kindLimitsOf(kinds[0])), Form: limitsFormFor(kinds[0].KindLimits)}
		data.IsSaved = r.query.Get("done") == kinds[0].Seen // an old link must not confirm a later change
		data.IsResumed = r.query.Has("resumed") && kinds[0].PausedUntil.IsZero()
		return limitsResponse(http.StatusOK, data), nil
	}
	var data limitsPage
	kinds, data.Pager = pageOf(kinds, r.query.Get("from"), link("page", "limits", "name", f.Name, "tenant", f.Tenant))
	for _, k := range kinds {
		data.Choices = append(data.Choices, kindLimitsOf(k))
	}
	return limitsResponse(http.StatusOK, data), nil
}

func limitsResponse(status int, data limitsPage) response {
	title := "Limits"
	if data.Kind != nil {
		title += ": " + data.Kind.Label
	}
	return response{status: status, template: "limits", title: title, section: listLink(countersign.TriggerSubject), data: data}
}

func changeLimits(r *request) (response, error) {
	subject := countersign.Subject(r.query.Get("subject"))
	if subject == "" {
		return response{}, errBadForm
	}
	kinds, err := r.store.limitUses(r.Context(), ops.Filter{Trigger: subject})
	if err != nil {
		return response{}, err
	}
	form := postedLimitsForm(r, limitsFormFor(kinds[0].KindLimits))
	change, objection := form.change(kinds[0].KindLimits)
	if objection == "" {
		done, err := carryOutLimits(r, form, change)
		if err == nil {
			return response{redirect: done}, nil
		}
		if _, isStale := errors.AsType[*ops.ChangedError](err); isStale {
			return staleLimits(r, subject, form)
		}
		text, isMalformed := malformedInput(err)
		if !isMalformed {
			return response{}, err
		}
		objection = "The " + text + "."
	}
	form.Objection = objection // the form keeps the mark of what the operator has seen
	return limitsResponse(http.StatusBadRequest, limitsPage{Kind: new(kindLimitsOf(kinds[0])), Form: form}), nil
}

// carryOutLimits makes the change of a form, and returns the link that confirms it. It ends a pause after it has saved
// the values, so that the waiting jobs begin under the new limits.
func carryOutLimits(r *request, form limitsForm, change ops.LimitsChange) (done string, err error) {
	seen, err := saveLimits(r, form, change)
	if err != nil {
		return "", err
	}
	if change.Resume && seen == change.Seen { // the form has no new values, and the change has ended the pause
		return extend(limitsLink(change.Subject), "resumed", "yes"), nil
	}
	done = extend(limitsLink(change.Subject), "done", seen)
	if !form.IsResume {
		return done, nil
	}
	_, err = r.store.changeLimits(r.Context(), ops.LimitsChange{Subject: change.Subject, Resume: true, Reason: change.Reason})
	return extend(done, "resumed", "yes"), err
}

// saveLimits makes a change unless the same form has just made it. It returns the Seen of the limits afterwards.
func saveLimits(r *request, form limitsForm, change ops.LimitsChange) (seen string, err error) {
	changed, err := r.store.changeLimits(r.Context(), change)
	if _, isStale := errors.AsType[*ops.ChangedError](err); !isStale {
		return changed.Seen, err
	}
	kinds, readErr := r.store.limitUses(r.Context(), ops.Filter{Trigger: change.Subject})
	if readErr != nil || !form.isSavedBy(r.operator.Name, kinds[0]) {
		return "", err
	}
	return kinds[0].Seen, nil
}

// staleLimits answers a form that came too late, with a new one for the limits as they are now.
func staleLimits(r *request, subject countersign.Subject, sent limitsForm) (response, error) {
	kinds, err := r.store.limitUses(r.Context(), ops.Filter{Trigger: subject})
	if err != nil {
		return response{}, err
	}
	form := limitsFormFor(kinds[0].KindLimits)
	form.Reason = sent.Reason
	form.Objection = "Nothing was changed, because the limits have changed since you looked at them. This is how they are now."
	if last := kinds[0].LastChange; last != nil {
		form.Objection += " The last operator who changed them was " + last.Operator + "."
	}
	return limitsResponse(http.StatusConflict, limitsPage{Kind: new(kindLimitsOf(kinds[0])), Form: form}), nil
}

func (s operatorStore) limits(ctx context.Context, f ops.Filter) ([]ops.KindLimits, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	return ops.ReadLimits(ctx, s.shown, f)
}

// changeLimits carries out a change in the operator's name.
func (s operatorStore) changeLimits(ctx context.Context, c ops.LimitsChange) (ops.ChangedLimits, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	c.Operator = s.operator.Name
	return ops.ChangeLimits(ctx, s.shown, c)
}
