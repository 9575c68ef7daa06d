package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

func printStatus(ctx context.Context, c *call) (found bool, err error) {
	all, err := ops.Status(ctx, c.db.backend)
	if err != nil {
		return false, err
	}
	stuck := 0
	for _, b := range all {
		if stuck += b.Stuck; c.json {
			if err := c.printJSON(b); err != nil {
				return false, err
			}
		}
	}
	if c.json {
		return stuck > 0, nil
	}
	if len(all) == 0 {
		fmt.Fprintln(c.out, "nothing waits")
		return false, nil
	}
	t := c.table("KIND", "NAME", "WAITING", "SINCE", "RUNNING", "STUCK", "NOTE")
	for _, b := range all {
		t.row(b.Kind, b.Name, fmt.Sprint(b.Waiting), agoOf(b.Since), fmt.Sprint(b.Running), fmt.Sprint(b.Stuck), firstLine(b.Note))
	}
	if err := t.Flush(); err != nil {
		return false, err
	}
	if stuck > 0 {
		fmt.Fprintf(c.out, "\n%d need somebody:\n  %s\n", stuck, c.line("list"))
	}
	return stuck > 0, nil
}

func printList(ctx context.Context, c *call) (bool, error) {
	f := ops.Filter{State: occurrence.State(c.state)}
	if len(c.args) > 0 {
		if f.Kind = c.args[0]; !slices.Contains(kinds, f.Kind) {
			trigger, err := c.subject(ctx, f.Kind)
			if err != nil {
				return false, err
			}
			f.Kind, f.Trigger = "", trigger
		}
	}
	if c.limit < 0 {
		return false, c.misused("the limit is negative")
	}
	const atOnce = 1_000
	var all []ops.Item
	for count := 0; ; {
		if f.Limit = atOnce; c.limit > 0 {
			f.Limit = min(atOnce, c.limit-count)
		}
		page, err := ops.List(ctx, c.db, f)
		if err != nil {
			return false, err
		}
		for _, i := range page.Items {
			if count++; !c.json {
				all = append(all, i)
			} else if err := c.printJSON(i); err != nil {
				return false, err
			}
		}
		if f.After = page.Next; f.After == "" {
			break
		}
		if count == c.limit {
			fmt.Fprintln(c.errs, "there are more: see -limit")
			break
		}
	}
	if c.json {
		return false, nil
	}
	if len(all) == 0 && f.State == "" && (f.Trigger != "" || f.Kind == countersign.JobSubject) {
		fmt.Fprintf(c.out, "nothing needs somebody\nto see jobs that wait:\n  %s\n", c.line("list", "-state", string(occurrence.Waiting), c.args[0]))
		return false, nil
	}
	return false, c.printItems(all)
}

func (c *call) printItems(all []ops.Item) error {
	if len(all) == 0 {
		fmt.Fprintln(c.out, "nothing")
		return nil
	}
	out := c.table("SUBJECT", "STATE", "SINCE", "TITLE", "ERROR")
	for _, i := range all {
		out.row(string(i.Subject), i.State, agoOf(i.Since), i.Title, firstLine(i.Error))
	}
	return out.Flush()
}

func find(ctx context.Context, c *call) (bool, error) {
	all, err := ops.Find(ctx, c.db, c.args[0])
	if err != nil {
		return false, err
	}
	if !c.json {
		return false, c.printItems(all)
	}
	for _, i := range all {
		if err := c.printJSON(i); err != nil {
			return false, err
		}
	}
	return false, nil
}

// subject returns an argument as a subject. It can be the short name of a trigger.
func (c *call) subject(ctx context.Context, arg string) (countersign.Subject, error) {
	if isSubject(arg) {
		return countersign.Subject(arg), nil
	}
	found, err := ops.Find(ctx, c.db, arg)
	if err != nil {
		return "", err
	}
	var triggers []string
	for _, i := range found {
		if strings.HasPrefix(string(i.Subject), countersign.TriggerSubject+"/") {
			triggers = append(triggers, string(i.Subject))
		}
	}
	switch len(triggers) {
	case 0:
		err = c.misused(fmt.Sprintf("%q is neither a subject, such as job/ID, nor the name of a trigger", arg))
		return "", fmt.Errorf("%w\nto look for an id: %s", err, c.line("find", arg))
	case 1:
		return countersign.Subject(triggers[0]), nil
	}
	return "", fmt.Errorf("there are several triggers %q:\n%s", arg, strings.Join(triggers, "\n"))
}

func printStory(ctx context.Context, c *call) (bool, error) {
	subject, err := c.subject(ctx, c.args[0])
	if err != nil {
		return false, err
	}
	s, err := ops.Show(ctx, c.db, subject, ops.ShowOptions{Payloads: c.payload, Limit: c.limit})
	if err != nil {
		return false, err
	}
	if c.json {
		return false, c.printJSON(s)
	}
	numbers := map[countersign.Subject]string{}
	for n, i := range s.Items {
		numbers[i.Subject] = fmt.Sprint(n + 1)
		fmt.Fprintf(c.out, "%d  %s\n", n+1, clean(strings.TrimSpace(string(i.Subject)+"  "+i.Title)))
		state := i.State
		if !i.Since.IsZero() {
			state += ", " + agoOf(i.Since) + " ago"
		}
		fmt.Fprintf(c.out, "   %s\n", clean(state))
		for line := range strings.Lines(i.Error) {
			fmt.Fprintf(c.out, "   | %s\n", clean(strings.TrimSuffix(line, "\n")))
		}
		if i.Note != "" {
			fmt.Fprintf(c.out, "   %s\n", clean(i.Note))
		}
		if n == 0 || i.Error != "" || i.State == "paused" || slices.Contains(i.Actions, ops.Found) {
			for _, a := range i.Actions {
				fmt.Fprintf(c.out, "   %s:\n     %s\n", meanings[a], c.suggest(i, a))
			}
		}
	}
	fmt.Fprintln(c.out)
	if s.Earlier > 0 {
		fmt.Fprintf(c.out, "%d earlier entries are left out: see -limit\n", s.Earlier)
	}
	t := c.table("TIME (UTC)", "OF", "WHAT", "BY", "DETAIL")
	for _, e := range s.Entries {
		detail := e.Detail
		if len(e.Payload) > 0 {
			detail = strings.TrimSpace(detail + " " + string(e.Payload))
		}
		t.row(e.At.UTC().Format("2006-01-02 15:04:05.000"), cmp.Or(numbers[e.Subject], string(e.Subject)), e.What, e.By, detail)
	}
	if err := t.Flush(); err != nil {
		return false, err
	}
	for _, u := range s.Unknown {
		fmt.Fprintf(c.out, "\n%s\n", clean(u))
	}
	return false, nil
}

// meanings say what each action is good for.
var meanings = map[ops.Action]string{
	ops.Retry: "to try it again", ops.Skip: "to leave it out for good", ops.Cancel: "to end it for good",
	ops.Found: "if its effect has happened", ops.Absent: "if its effect has not happened, so that it is handled again", ops.GiveUp: "if nobody may try again",
	ops.Pause: "to let no more jobs begin", ops.Resume: "to let jobs begin again", ops.Close: "to refuse all later commits", ops.Erase: "to delete its data",
}

// What a person has to fill in.
const (
	placeholderReason   = "WHY"
	placeholderEvidence = "ID"
)

// suggest returns the command for an action.
func (c *call) suggest(i ops.Item, a ops.Action) string {
	name, flags := string(a), []string{}
	switch a {
	case ops.Found:
		name, flags = "resolve", []string{"-evidence", placeholderEvidence}
	case ops.Absent:
		name, flags = "resolve", []string{"-absent"}
	case ops.GiveUp:
		name, flags = "resolve", []string{"-give-up"}
	}
	if i.Seen != "" && a != ops.Retry {
		flags = append(flags, "-seen", i.Seen)
	}
	return c.line(name, append(flags, "-reason", placeholderReason, string(i.Subject))...)
}

// line returns a command for the same store that can be copied into a shell.
func (c *call) line(name string, args ...string) string {
	words := []string{"countersign", name}
	if c.tables != "" {
		words = append(words, "-tables", c.tables)
	}
	if os.Getenv(databaseVariable) != c.database {
		database := c.database
		if isConnectionString(database) { // it can have a password
			database = "DATABASE"
		}
		args = slices.Insert(args, max(len(args)-1, 0), database) // before the last argument
	}
	for _, arg := range args {
		if !isPlain(arg) {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
		words = append(words, arg)
	}
	return clean(strings.Join(words, " "))
}

var isPlain = regexp.MustCompile(`^[-A-Za-z0-9_./:%@+=,]+$`).MatchString

// loginName returns the name of the user, also behind sudo.
func loginName() string {
	u, err := user.Current()
	if err != nil {
		return ""
	}
	if u.Uid == "0" {
		return cmp.Or(os.Getenv("SUDO_USER"), u.Username)
	}
	return u.Username
}

// act returns what a command does that carries out an action.
func act(a ops.Action) func(ctx context.Context, c *call) (refused bool, err error) {
	return func(ctx context.Context, c *call) (refused bool, err error) {
		switch {
		case c.reason == "" || c.reason == placeholderReason:
			return false, c.misused("-reason must say why")
		case c.evidence == placeholderEvidence:
			return false, c.misused("-evidence must be the id that the effect has in the other system")
		}
		for _, s := range c.args {
			subject, err := c.subject(ctx, s)
			if err != nil {
				return false, err
			}
			i, err := ops.Do(ctx, c.db.backend, ops.Decision{Action: a, Subject: subject, Operator: c.operator, Reason: c.reason, Seen: c.seen, Evidence: c.evidence, DryRun: c.dryRun})
			switch m, malformed := errors.AsType[*countersign.MalformedError](err); {
			case malformed && m.Field == "seen":
				return false, fmt.Errorf("-seen is missing: it says what you have looked at. To see the whole command: %s", c.line("show", s))
			case err == nil:
				if err := c.printDone(i); err != nil {
					return false, err
				}
			case isRefusal(err) && len(c.args) > 1: // the others can still be done
				refused = true
				c.complain(fmt.Errorf("%s: %w", s, err))
			default:
				return false, err
			}
		}
		return refused, nil
	}
}

func (c *call) printDone(i ops.Item) error {
	if c.json {
		return c.printJSON(struct {
			ops.Item
			DryRun bool `json:"dry_run,omitzero"`
		}{i, c.dryRun})
	}
	text := "is now " + cmp.Or(i.State, "done")
	if c.dryRun {
		text = "would be " + cmp.Or(i.State, "done") + "; nothing was changed"
	}
	fmt.Fprintln(c.out, clean(fmt.Sprintf("%s %s", i.Subject, text)))
	return nil
}

func resolve(ctx context.Context, c *call) (bool, error) {
	var chosen []ops.Action
	for a, is := range map[ops.Action]bool{ops.Found: c.evidence != "", ops.Absent: c.absent, ops.GiveUp: c.giveUp} {
		if is {
			chosen = append(chosen, a)
		}
	}
	if len(chosen) != 1 {
		return false, c.misused("one of -evidence, -absent and -give-up must be there")
	}
	return act(chosen[0])(ctx, c)
}

// isRefusal reports whether the store has understood a request, and said no.
func isRefusal(err error) bool {
	_, pending := errors.AsType[*durable.PendingEffectsError](err)
	_, reserved := errors.AsType[*ack.ReservedError](err)
	return pending || reserved || errors.Is(err, countersign.ErrConflict) || errors.Is(err, countersign.ErrRefused) && !errors.Is(err, countersign.ErrMalformed)
}

// A doneAct is an act in JSON.
type doneAct struct {
	At       time.Time           `json:"at"`
	Operator string              `json:"operator"`
	Action   string              `json:"action"`
	Subject  countersign.Subject `json:"subject"`
	Reason   string              `json:"reason"`
}

func printActs(ctx context.Context, c *call) (bool, error) {
	req := audit.ListActs{Limit: audit.MaxPageLimit}
	if c.since > 0 {
		req.Since = time.Now().Add(-time.Duration(c.since))
	}
	out := table{}
	for {
		page, err := c.db.ListActs(ctx, req)
		if err != nil {
			return false, err
		}
		for _, a := range page.Acts {
			if c.json {
				if err := c.printJSON(doneAct(a)); err != nil {
					return false, err
				}
				continue
			}
			if out.Writer == nil {
				out = c.table("TIME (UTC)", "OPERATOR", "ACTION", "SUBJECT", "REASON")
			}
			out.row(a.At.UTC().Format(time.DateTime), a.Operator, a.Action, string(a.Subject), a.Reason)
		}
		if req.After = page.Next; req.After == "" {
			break
		}
	}
	if out.Writer == nil {
		if !c.json {
			fmt.Fprintln(c.out, "nothing")
		}
		return false, nil
	}
	return false, out.Flush()
}
