package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/ratetext"
	"github.com/countersign/countersign/internal/operating/timetext"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/wording"
)

// limitsOptions are the flags that only limits has.
type limitsOptions struct {
	concurrency int
	rateLimit   occurrence.RateLimit
	noRateLimit bool
	resetLimits bool
	endPause    bool
	limitKey    *string // nil without the flag, because a key can be empty
}

var limitsCommand = command{
	name: "limits", args: "[NAME]", about: "Print or change concurrency limits and rate limits. It covers those of job kinds, and named limits.",
	example: `-concurrency 5 -rate 100/m -reason "the provider is slow" send-invoice`,
	access:  itself, own: (*call).namesLimits, most: 1, onlyReads: (*options).printsLimits, run: runLimits, flags: limiting,
}

func limiting(o *options, f *flag.FlagSet) {
	acting(o, f)
	f.Func("concurrency", "let this `number` of jobs run at the same time, over all workers; a job kind has this limit in one tenant, and can also be unlimited", o.setConcurrency)
	f.Func("rate", "let jobs begin at this `rate` at most, as in 10/s, 100/m, 500/15m or 2000/d; none removes the limit", o.setRate)
	f.IntVar(&o.rateLimit.Burst, "burst", 0, "with -rate: so many jobs can begin at once after a pause; 0 spreads them over the period")
	f.BoolVar(&o.resetLimits, "reset", false, "end the overrides, and let both limits follow the code again; if a tenant has its own, that takes a second reset")
	f.BoolVar(&o.endPause, "resume", false, "end the pause of a named limit or its key, which a throttled job has begun")
	f.Func("key", "only this `key` of a named limit", func(key string) error {
		o.limitKey = &key
		return nil
	})
	f.StringVar(&o.tenant, "tenant", "", "only in the namespace with this `name`; a change needs it if several have the job kind")
	f.StringVar(&o.seen, "seen", "", "refuse the change unless the limits still have this confirmation `token`, which -json prints")
}

func (o *limitsOptions) setConcurrency(text string) error {
	n, ok := ratetext.ParseConcurrency(text)
	if !ok {
		return errors.New("it must be a whole number from 1 to 1000000, or unlimited for a job kind. To let no job begin, use pause")
	}
	o.concurrency = n
	return nil
}

var errNoRate = errors.New("it must be like 10/s, 100/m, 500/15m or 2000/d, or none")

func (o *limitsOptions) setRate(text string) error {
	if text == "none" {
		o.noRateLimit = true
		return nil
	}
	number, per, _ := strings.Cut(text, "/")
	count, err := strconv.Atoi(number)
	if err != nil || count < 1 {
		return errNoRate
	}
	o.rateLimit.Count = count
	o.rateLimit.Period, err = parsePeriod(per)
	return err
}

// parsePeriod reads a duration, or a unit alone, as in "m", "min" and "minute".
func parsePeriod(text string) (time.Duration, error) {
	for _, unit := range ratetext.Units() {
		if text != "" && strings.HasPrefix(unit.Name, text) {
			return unit.Period, nil
		}
	}
	period, err := timetext.ParseDuration(text)
	if err != nil {
		return 0, errNoRate
	}
	return period, nil
}

// printsLimits reports whether the flags ask for no change of limits.
func (o *options) printsLimits() bool { return o.limitsOptions == limitsOptions{limitKey: o.limitKey} }

// runLimits opens the store itself, because printing must work with a login that may only read.
func runLimits(ctx context.Context, c *call) (_ bool, err error) {
	isChange := !c.printsLimits()
	access := Read
	if isChange {
		access = Write
	}
	if err := c.checkLimitsFlags(isChange); err != nil {
		return false, err
	}
	if c.db, err = c.open(ctx, access); err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, c.db.Close()) }()
	kinds, err := c.chooseKindLimits(ctx)
	if err != nil {
		return false, err
	}
	named, err := c.chooseNamedLimits(ctx)
	switch {
	case err != nil:
		return false, err
	case len(kinds)+len(named) == 0 && len(c.args) > 0:
		return false, c.noSuchLimitError()
	case c.endPause && len(named) > 0: // a job kind with the same name has no such pause
		return false, c.changeLimits(ctx, c.targetsOf(named))
	case isChange:
		return false, c.changeLimits(ctx, append(kinds, c.targetsOf(named)...))
	}
	if len(kinds) > 0 || len(named) == 0 {
		if err := c.printLimits(kinds); err != nil {
			return false, err
		}
	}
	return false, c.printNamedLimits(named, len(kinds) > 0)
}

func (c *call) checkLimitsFlags(isChange bool) error {
	switch {
	case c.limitKey != nil && (len(c.args) == 0 || c.tenant != ""):
		return c.misused("-key needs the name of a limit, and no -tenant")
	case !isChange && c.reason != "":
		return c.misused("nothing is to be changed: add -concurrency, -rate, -reset or -resume")
	case !isChange:
		return nil
	case len(c.args) == 0:
		return c.misused("name the job kind or the limit that is to be changed")
	case c.rateLimit.Burst != 0 && c.rateLimit.Count == 0:
		return c.misused("-burst needs a -rate")
	case strings.TrimSpace(c.reason) == "" || c.reason == placeholderReason:
		return c.misused("-reason must say why")
	}
	return nil
}

// chooseKindLimits returns the limits of the job kinds that the argument and -tenant name.
func (c *call) chooseKindLimits(ctx context.Context) ([]ops.KindLimits, error) {
	f := ops.Filter{Tenant: c.tenant}
	switch {
	case len(c.args) == 0:
	case c.limitKey != nil, isLimitSubject(c.args[0]):
		return nil, nil
	case isSubject(c.args[0]):
		f.Trigger = countersign.Subject(c.args[0])
	default:
		f.Name = c.args[0]
	}
	return ops.ReadLimits(ctx, c.db, f)
}

func (c *call) noSuchLimitError() error {
	missing := fmt.Sprintf("job kind %q, and no such limit", c.args[0])
	switch {
	case c.tenant != "":
		missing = fmt.Sprintf("job kind %q in the tenant %q", c.args[0], c.tenant)
	case c.limitKey != nil:
		missing = fmt.Sprintf("limit %q", c.args[0])
	}
	return fmt.Errorf("there is no %s\nto see all: %s", missing, c.line("limits"))
}

func (c *call) printLimits(kinds []ops.KindLimits) error {
	if c.json {
		for _, k := range kinds {
			if err := c.printJSON(k); err != nil {
				return err
			}
		}
		return nil
	}
	t := c.table("JOB KIND", "TENANT", "CONCURRENCY", "RATE LIMIT", "LAST CHANGE")
	for _, k := range kinds {
		concurrency, rate := limitCells(k)
		t.row(inspect.Label(k.Name), k.Tenant, concurrency, rate, describeLimitsAct(k.LastChange))
	}
	return t.Flush()
}

func limitCells(k ops.KindLimits) (concurrency, rate string) {
	var codeConcurrency, codeRate string
	if k.Code != nil {
		codeConcurrency = ratetext.Concurrency(k.Code.Concurrency)
		codeRate = ratetext.Limit(k.Code.RateLimit)
	}
	concurrency = withSource(ratetext.Concurrency(k.Concurrency), k.ConcurrencyFrom, codeConcurrency)
	return concurrency, withSource(ratetext.Limit(k.RateLimit), k.RateLimitFrom, codeRate)
}

// withSource is as in "5 (override; the code says 20)". code is empty if it is not known.
func withSource(value string, from ops.LimitSource, code string) string {
	switch {
	case from == "":
		return value
	case from != ops.FromCode && code != "":
		return fmt.Sprintf("%s (%s; the code says %s)", value, from, code)
	}
	return fmt.Sprintf("%s (%s)", value, from)
}

func describeLimitsAct(act *ops.Act) string {
	if act == nil {
		return ""
	}
	return fmt.Sprintf("%s at %s: %s", act.Operator, wording.FormatTime(act.At), firstLine(act.Reason))
}

func (c *call) changeLimits(ctx context.Context, kinds []ops.KindLimits) error {
	if len(kinds) > 1 {
		items := make([]ops.Item, len(kinds))
		for i, k := range kinds {
			items[i].Subject = k.Subject
		}
		return severalError(fmt.Sprintf("%q names several job kinds or limits, and each has its own values. Add -tenant, or pass the record name of one", c.args[0]), items)
	}
	changed, err := ops.ChangeLimits(ctx, c.db, ops.LimitsChange{
		Subject: kinds[0].Subject, Concurrency: c.concurrency, RateLimit: c.rateLimit, NoRateLimit: c.noRateLimit, Reset: c.resetLimits,
		Resume: c.endPause, Operator: c.operator, Reason: c.reason, Seen: c.seen, DryRun: c.dryRun,
	})
	if _, isStale := errors.AsType[*ops.ChangedError](err); isStale {
		return c.nameLastChange(ctx, kinds[0].Subject, err)
	}
	if malformed, isMalformed := errors.AsType[*countersign.MalformedError](err); isMalformed { // its own advice is for Go code
		return c.misused("the " + malformed.Field + " " + malformed.Reason)
	}
	if err != nil {
		return err
	}
	verb, end := "now has", ""
	if c.dryRun {
		verb, end = "would have", "; nothing was changed"
	}
	text := fmt.Sprintf("%s %s concurrency %s (before: %s) and rate limit %s (before: %s)%s", changed.Subject, verb,
		ratetext.Concurrency(changed.Concurrency), ratetext.Concurrency(changed.Before.Concurrency),
		ratetext.Limit(changed.RateLimit), ratetext.Limit(changed.Before.RateLimit), end)
	if c.endPause {
		text = fmt.Sprintf("%s %s no pause%s", changed.Subject, verb, end)
	}
	return c.printResult(clean(text), struct {
		ops.ChangedLimits
		DryRun bool `json:"dry_run,omitzero"`
	}{changed, c.dryRun})
}

// nameLastChange adds to a refusal who has changed the limits last, if that is known.
func (c *call) nameLastChange(ctx context.Context, subject countersign.Subject, refusal error) error {
	kinds, err := c.readLimitsOf(ctx, subject)
	if err != nil || kinds[0].LastChange == nil {
		return refusal
	}
	return fmt.Errorf("%w\nthe last change was by %s", refusal, describeLimitsAct(kinds[0].LastChange))
}
