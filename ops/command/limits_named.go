package command

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/wording"
)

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
