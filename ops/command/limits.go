package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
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

// keysInStatus is how many keys of each limit status prints.
const keysInStatus = 3

func isLimitSubject(arg string) bool {
	_, isLimit := inspect.ParseLimitSubject(countersign.Subject(arg))
	return isLimit
}

func (*call) namesLimits(arg string) bool { return isSubject(arg) || isLimitSubject(arg) }

// namesKey reports whether the call is about one key of a limit.
func (c *call) namesKey() bool {
	if len(c.args) == 0 {
		return false
	}
	address, _ := inspect.ParseLimitSubject(countersign.Subject(c.args[0]))
	return c.limitKey != nil || address.HasKey
}

// chooseNamedLimits returns the limits that the argument and -key name. They hold in all tenants, so -tenant chooses none.
func (c *call) chooseNamedLimits(ctx context.Context) ([]ops.NamedLimit, error) {
	switch {
	case c.tenant != "":
		return nil, nil
	case len(c.args) == 0:
		return c.readAllNamedLimits(ctx)
	}
	if address, isLimit := inspect.ParseLimitSubject(countersign.Subject(c.args[0])); isLimit {
		return c.readWithKey(ctx, address)
	}
	all, err := c.readAllNamedLimits(ctx)
	all = slices.DeleteFunc(all, func(l ops.NamedLimit) bool { return l.Name != c.args[0] })
	if c.limitKey == nil {
		return all, err
	}
	for i, l := range all {
		withKey, err := c.readWithKey(ctx, inspect.LimitAddress{EventStore: l.EventStore, Name: l.Name})
		if err != nil {
			return nil, err
		}
		all[i] = withKey[0]
	}
	return all, err
}

// readAllNamedLimits returns none if the store can't tell, so that the command still prints the rest.
func (c *call) readAllNamedLimits(ctx context.Context) ([]ops.NamedLimit, error) {
	all, err := ops.ReadNamedLimits(ctx, c.db, "")
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, nil
	}
	return all, err
}

func (c *call) readWithKey(ctx context.Context, address inspect.LimitAddress) ([]ops.NamedLimit, error) {
	if c.limitKey != nil && address.HasKey {
		return nil, c.misused("the record name has a key already, so leave out -key")
	}
	if c.limitKey != nil {
		address = address.WithKey(*c.limitKey)
	}
	return ops.ReadNamedLimits(ctx, c.db, address.Subject())
}

// targetsOf returns what a change of the chosen limits is about.
func (c *call) targetsOf(chosen []ops.NamedLimit) (targets []ops.KindLimits) {
	for _, l := range chosen {
		if c.namesKey() {
			l.LimitUse = l.Keys[0]
		}
		targets = append(targets, l.KindLimits)
	}
	return targets
}

// readLimitsOf returns the values of what a change is about.
func (c *call) readLimitsOf(ctx context.Context, subject countersign.Subject) ([]ops.KindLimits, error) {
	if !isLimitSubject(string(subject)) {
		return ops.ReadLimits(ctx, c.db, ops.Filter{Trigger: subject})
	}
	named, err := ops.ReadNamedLimits(ctx, c.db, subject)
	return c.targetsOf(named), err
}

func (c *call) printNamedLimits(all []ops.NamedLimit, followsTable bool) error {
	if c.json {
		for _, l := range all {
			if err := c.printJSON(l); err != nil {
				return err
			}
		}
		return nil
	}
	if len(all) == 0 {
		return nil
	}
	if followsTable {
		fmt.Fprintln(c.out)
	}
	t := c.table("LIMIT", "KEY", "RUNNING", "CONCURRENCY", "RATE LIMIT", "STATE", "LAST CHANGE")
	for _, l := range all {
		addRow := func(u ops.LimitUse, key, running, state string) {
			concurrency, rate := limitCells(u.KindLimits)
			t.row(limitLabel(l), key, running, concurrency, rate, state, describeLimitsAct(u.LastChange))
		}
		switch {
		case !l.PerKey:
			addRow(l.LimitUse, "", strconv.Itoa(l.Running), stateOfUse(l.LimitUse))
		case !c.namesKey():
			addRow(l.LimitUse, "each", backlog.Number(l.Running, l.AtLeast), stateOfKeys(l))
		}
		for _, key := range l.Keys {
			addRow(key, strconv.Quote(key.Key), strconv.Itoa(key.Running), stateOfUse(key))
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(c.out)
	for _, l := range all {
		fmt.Fprintf(c.out, "%s is used by %s\n", clean(limitLabel(l)), clean(kindsOfLimit(l)))
		if l.AtLeast {
			c.note(clean(limitLabel(l)) + " has more keys than were looked at: use -key to see a certain one")
		}
	}
	return nil
}

// limitLabel is what the command takes for a limit.
func limitLabel(l ops.NamedLimit) string {
	if l.EventStore == countersign.DefaultScope().EventStore {
		return l.Name
	}
	return string(l.Subject)
}

func kindsOfLimit(l ops.NamedLimit) string {
	labels := make([]string, len(l.Kinds))
	for i, trigger := range l.Kinds {
		labels[i] = inspect.Label(trigger)
	}
	return strings.Join(labels, ", ")
}

func stateOfUse(u ops.LimitUse) string {
	switch {
	case !u.PausedUntil.IsZero():
		return "paused until " + wording.FormatTime(u.PausedUntil)
	case u.IsFull:
		return "full"
	}
	return "has room"
}

func stateOfKeys(l ops.NamedLimit) string {
	number := func(n int) string { return backlog.Number(n, l.AtLeast) }
	state := fmt.Sprintf("keys: %s active, %s full, %s paused", number(l.ActiveKeys), number(l.FullKeys), number(l.PausedKeys))
	if l.AtLeast {
		return state + ", of those looked at"
	}
	return state
}

// A limitLine is a line in the JSON of status. The limit has a field of its own, because its running jobs are in other lines too.
type limitLine struct {
	Kind  string         `json:"kind"`
	Name  string         `json:"name"`
	Limit ops.NamedLimit `json:"named_limit"`
	noBacklog
}

// printLimitsInStatus prints a line for each named limit, and for its first keys that hold jobs back.
func (c *call) printLimitsInStatus(ctx context.Context) error {
	all, err := c.readAllNamedLimits(ctx)
	if err != nil || len(all) == 0 {
		return err
	}
	if c.json {
		for _, l := range all {
			if err := c.printJSON(limitLine{Kind: "limit", Name: l.Name, Limit: l}); err != nil {
				return err
			}
		}
		return nil
	}
	fmt.Fprintln(c.out, "\nnamed limits:")
	for _, l := range all {
		state := stateOfUse(l.LimitUse)
		if l.PerKey {
			state = stateOfKeys(l)
		}
		fmt.Fprintf(c.out, "  %s (%s): %s running, %s\n", clean(limitLabel(l)), clean(kindsOfLimit(l)), backlog.Number(l.Running, l.AtLeast), state)
		closed := slices.DeleteFunc(l.Keys, func(key ops.LimitUse) bool { return !key.IsFull && key.PausedUntil.IsZero() })
		for _, key := range closed[:min(len(closed), keysInStatus)] {
			fmt.Fprintf(c.out, "    %q: %d running, %s\n", key.Key, key.Running, stateOfUse(key))
		}
	}
	return nil
}

// waitForLimit says which limit a job waits for.
func waitForLimit(i ops.Item) string {
	address, _ := inspect.ParseLimitSubject(i.Limit)
	if i.LimitedUntil.IsZero() {
		return "waits for the " + address.Label()
	}
	return "waits for the " + address.Label() + ", at least until " + wording.FormatTime(i.LimitedUntil)
}
