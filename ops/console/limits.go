package console

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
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

// A limitsForm has the fields of limits.html, as they are typed.
type limitsForm struct {
	Concurrency string // empty keeps it
	Rate        string // empty is no rate limit
	Period      string // as [time.Duration] writes it
	Burst       string
	Periods     []ratetext.Unit // to choose from
	IsReset     bool
	IsResume    bool
	Reason      string
	Seen        string
	Objection   string // why it was not accepted
}

// limitsFormFor returns the form with the limits in effect.
func limitsFormFor(k ops.KindLimits) limitsForm {
	form := limitsForm{Period: time.Minute.String(), Periods: ratetext.Units(), Seen: k.Seen}
	if k.ConcurrencyFrom != ops.FromDefault && k.Concurrency != 0 { // sending the default back would hide the value that the first claim brings
		form.Concurrency = ratetext.Concurrency(k.Concurrency)
	}
	rate := k.RateLimit
	if rate == (occurrence.RateLimit{}) {
		return form
	}
	form.Rate = strconv.Itoa(rate.Count)
	form.Period = rate.Period.String()
	if rate.Burst > 0 {
		form.Burst = strconv.Itoa(rate.Burst)
	}
	if !slices.ContainsFunc(form.Periods, func(u ratetext.Unit) bool { return u.Period == rate.Period }) {
		form.Periods = append(form.Periods, ratetext.Unit{Name: ratetext.Period(rate.Period), Period: rate.Period})
	}
	return form
}

// postedLimitsForm returns a form with what the operator has sent. A limit that the request lacks stays as it is in the form.
func postedLimitsForm(r *request, form limitsForm) limitsForm {
	for name, field := range map[string]*string{"concurrency": &form.Concurrency, "rate": &form.Rate, "period": &form.Period, "burst": &form.Burst} {
		if r.PostForm.Has(name) {
			*field = strings.TrimSpace(r.PostForm.Get(name))
		}
	}
	form.IsReset = r.PostForm.Has("reset")
	form.IsResume = r.PostForm.Has("resume")
	form.Reason = strings.TrimSpace(r.PostForm.Get("reason"))
	form.Seen = r.PostForm.Get("seen")
	return form
}

// change returns the request for the values that differ from the limits in effect, or else what is wrong with the form.
// One request can't both set values and end a pause. So the request ends the pause only if no value differs.
func (f limitsForm) change(now ops.KindLimits) (_ ops.LimitsChange, objection string) {
	c := ops.LimitsChange{Subject: now.Subject, Reset: f.IsReset, Reason: f.Reason, Seen: f.Seen}
	switch {
	case f.Seen == "":
		return c, "The form is incomplete. Load this page again."
	case f.Reason == "":
		return c, "Give a reason. It is kept in the audit log."
	case f.IsReset:
		return c, ""
	}
	concurrency, isValid := ratetext.ParseConcurrency(f.Concurrency)
	if !isValid && f.Concurrency != "" {
		return c, "The concurrency must be a whole number from 1 to 1,000,000, or unlimited for a job kind. To let no job begin, pause the job kind."
	}
	rate, objection := f.rateLimit()
	if objection != "" {
		return c, objection
	}
	if concurrency != now.Concurrency || now.ConcurrencyFrom == ops.FromDefault {
		c.Concurrency = concurrency
	}
	if rate != now.RateLimit {
		c.RateLimit = rate
		c.NoRateLimit = rate == occurrence.RateLimit{}
	}
	if c.Concurrency != 0 || rate != now.RateLimit {
		return c, ""
	}
	if f.IsResume {
		c.Resume = true
		return c, ""
	}
	if f.Seen == now.Seen {
		return c, "Nothing was changed, because these are the limits in effect."
	}
	// A colleague may have set the same values. The store decides whether the form is stale, and the operator learns who was first.
	c.Concurrency = now.Concurrency
	c.Reset = c.Concurrency == 0 // a named limit can have none to repeat
	c.DryRun = true              // it must not become an override
	return c, ""
}

// isSavedBy reports whether the limits in effect are those of this form, because the operator has sent it before, as
// with a double click.
func (f limitsForm) isSavedBy(operator string, now ops.LimitUse) bool {
	last := now.LastChange
	if last == nil || last.Operator != operator || !hasReason(last.Reason, f.Reason) {
		return false
	}
	if f.IsReset {
		return !kindLimitsOf(now).HasOverride()
	}
	concurrency, _ := ratetext.ParseConcurrency(f.Concurrency)
	rate, _ := f.rateLimit()
	return (f.Concurrency == "" || concurrency == now.Concurrency) && rate == now.RateLimit
}

func (f limitsForm) rateLimit() (_ occurrence.RateLimit, objection string) {
	count, isCount := parseCount(f.Rate, 1)
	burst, isBurst := parseCount(f.Burst, 0)
	period, err := time.ParseDuration(f.Period)
	switch {
	case !isCount:
		objection = "The rate limit must be a whole number from 1 to 1,000,000. Leave it empty for no limit."
	case count == 0:
	case err != nil:
		objection = "Choose the period of the rate limit."
	case !isBurst || burst > count:
		objection = "The burst must be a whole number that is not greater than the rate limit. Leave it empty to spread the jobs evenly."
	default:
		return occurrence.RateLimit{Count: count, Period: period, Burst: burst}, ""
	}
	return occurrence.RateLimit{}, objection
}

// parseCount reads a whole number of at least least. An empty field is 0.
func parseCount(text string, least int) (n int, ok bool) {
	if text == "" {
		return 0, true
	}
	n, err := strconv.Atoi(text)
	return n, err == nil && n >= least
}

// The page of the named limits only shows them, so every operator may see it. Their forms are those of job kinds.
var namedLimitsRoute = route{get: showNamedLimits}

// namedLimitLink leads to a limit or to one of its keys. Without a subject, it leads to all limits.
func namedLimitLink(subject countersign.Subject) string {
	return link("page", "named-limits", "subject", string(subject))
}

// A namedLimitsPage is the data of named.html.
type namedLimitsPage struct {
	Limits   []namedLimit
	IsChosen bool // it has only the limit of a subject
}

// A namedLimit is a limit as the page shows it.
type namedLimit struct {
	Name, Kinds string
	Subject     countersign.Subject
	EventStore  string // empty for the default
	PerKey      bool
	AtLeast     bool
	Summary     string // of its keys
	Rows        []limitRow
}

// A limitRow is the whole of a limit, or one key.
type limitRow struct {
	kindLimits
	Title, Running    string
	IsFull, MayChange bool
	IsEachKey         bool // it has the values for the keys, and no state
}

func showNamedLimits(r *request) (response, error) {
	subject := countersign.Subject(r.query.Get("subject"))
	address, isLimit := inspect.ParseLimitSubject(subject)
	if key := r.query.Get("key"); isLimit && key != "" {
		address = address.WithKey(key)
		subject = address.Subject()
	}
	all, err := r.store.namedLimits(r.Context(), subject)
	if err != nil {
		return response{}, err
	}
	data := namedLimitsPage{IsChosen: isLimit}
	for _, l := range all {
		data.Limits = append(data.Limits, r.namedLimit(l, address.HasKey))
	}
	return response{template: "named", title: "Named limits", section: listLink(countersign.TriggerSubject), data: data}, nil
}

func (r *request) namedLimit(l ops.NamedLimit, isOneKey bool) namedLimit {
	labels := make([]string, len(l.Kinds))
	for i, trigger := range l.Kinds {
		labels[i] = inspect.Label(trigger)
	}
	shown := namedLimit{Name: l.Name, Kinds: strings.Join(labels, ", "), Subject: l.Subject, PerKey: l.PerKey, AtLeast: l.AtLeast}
	if l.EventStore != countersign.DefaultScope().EventStore {
		shown.EventStore = l.EventStore
	}
	number := func(n int) string { return backlog.Number(n, l.AtLeast) }
	addRow := func(u ops.LimitUse, title, running string, isEachKey bool) {
		row := limitRow{kindLimits: kindLimitsOf(u), Title: title, Running: running, IsFull: u.IsFull, MayChange: r.operator.MayChangeLimits, IsEachKey: isEachKey}
		shown.Rows = append(shown.Rows, row)
	}
	switch {
	case !l.PerKey:
		addRow(l.LimitUse, "All jobs", formatNumber(l.Running), false)
	case !isOneKey:
		addRow(l.LimitUse, "Each key", number(l.Running), true)
		shown.Summary = "Keys: " + number(l.ActiveKeys) + " active, " + number(l.FullKeys) + " full, " + number(l.PausedKeys) + " paused."
	}
	for _, key := range l.Keys {
		addRow(key, key.Key, formatNumber(key.Running), false)
	}
	return shown
}

// limitButton leads from the waiting jobs of a place to their limit.
func limitButton(p ops.Place) button {
	address := inspect.LimitAddress{EventStore: p.Scope.EventStore, Name: p.Limit}
	return button{Label: "See the limit", URL: namedLimitLink(address.Subject()), IsPrimary: true}
}

func (s operatorStore) namedLimits(ctx context.Context, subject countersign.Subject) ([]ops.NamedLimit, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	return ops.ReadNamedLimits(ctx, s.shown, subject)
}

// limitUses returns the limits of the job kinds of a filter, or else the named limit or the key that its Trigger names.
func (s operatorStore) limitUses(ctx context.Context, f ops.Filter) (uses []ops.LimitUse, err error) {
	address, isNamed := inspect.ParseLimitSubject(f.Trigger)
	if !isNamed {
		kinds, err := s.limits(ctx, f)
		for _, k := range kinds {
			uses = append(uses, ops.LimitUse{KindLimits: k})
		}
		return uses, err
	}
	all, err := s.namedLimits(ctx, f.Trigger)
	switch {
	case err != nil:
		return nil, err
	case address.HasKey:
		return all[0].Keys, nil
	}
	return []ops.LimitUse{all[0].LimitUse}, nil
}
