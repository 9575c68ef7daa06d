// Command countersign is for operators: it says what is stuck in the store of an application, and why, and acts.
//
//	export COUNTERSIGN_DATABASE=shop.db    # or the URL of a Postgres or MongoDB database; DATABASE_URL will do
//	countersign status                     # what waits, and what needs somebody
//	countersign list                       # jobs, effects, partitions and deliveries that are stuck
//	countersign find order-42              # the records that have an id of yours
//	countersign show SUBJECT               # the whole story of one of them, and what you can do
//	countersign retry -reason "the mail server is back" SUBJECT
//	countersign console                    # all of that in a browser
//
// Run countersign -h for all commands, and countersign COMMAND -h for one of them. The guide is docs/run/operating.md.
//
// The exit code is 0 if all is well, 1 if status or verify has found a problem or something was refused, and 2 after an error.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/countersign/countersign/store"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	os.Exit(run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)) //nolint:gocritic // the signals end with the process
}

const (
	exitFound = 1
	exitError = 2
)

// A command is what the first argument names.
type command struct {
	name    string
	args    string // after the database, as in "SUBJECT..."
	about   string
	example string // without "countersign" and the name
	access  access

	flags     func(o *options, f *flag.FlagSet)
	own       func(arg string) bool // whether an argument is not the database; nil if there are no others
	min, most int                   // how many arguments there are after the database
	takesFile bool                  // an argument can be an export
	run       func(ctx context.Context, c *call) (found bool, err error)
}

// options are the values of all flags. Each command has some of them.
type options struct {
	tables           string
	json, dryRun     bool
	operator, reason string
	seen, evidence   string
	absent, giveUp   bool
	step             string
	result, failure  string
	done             bool
	withoutUndo      bool
	payload          bool
	keys, keysTables string
	replace          bool
	shard            bool
	limit            int
	state, trigger   string
	group, tenant    string
	since            moment
	newest, prefix   bool
	scan             bool
	all              bool
	listen           string
	readOnly         bool
	answers, inbox   age
	jobs, effects    age
	maxAge           age
}

// A call is one run of a command.
type call struct {
	*command
	options
	database string
	named    bool   // the database is an argument, and not from the environment
	variable string // that has named the database, or ""
	args     []string
	db       *database
	patience time.Duration // see openPatience

	in        io.Reader
	out, errs io.Writer
}

func run(ctx context.Context, args []string, in io.Reader, out, errs io.Writer) int {
	if len(args) == 0 {
		usage(errs)
		return exitError
	}
	c := &call{in: in, out: out, errs: errs, patience: openPatience}
	c.json = asksForJSON(args) // also for a mistake that comes before that flag
	args = commandFirst(args)
	if isHelp(args[0]) {
		usage(out)
		return 0
	}
	c.command = commandNamed(args[0])
	if c.command == nil {
		c.complain(fmt.Errorf("there is no command %q: see countersign -h", hideConnectionStrings(args[0], args)))
		return exitError
	}
	found, err := c.carryOut(ctx, args[1:])
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		c.complain(err)
		if isRefusal(err) {
			return exitFound
		}
		return exitError
	case found:
		return exitFound
	}
	return 0
}

// A failure is an error in JSON.
type failure struct {
	Error   string `json:"error"`
	Refused bool   `json:"refused,omitzero"` // the exit code is 1
}

// complain prints an error, which can have stored text.
func (c *call) complain(err error) {
	text := err.Error()
	if schema, ok := errors.AsType[*store.SchemaVersionError](err); ok && schema.Found == 0 { // its own text is for programmers
		text = "the database has no tables of this library: check its name, and -tables. countersign migrate creates them"
	}
	for _, prefix := range []string{"countersign: ", "ops: ", "store: "} {
		text = strings.TrimPrefix(text, prefix)
	}
	if c.json { // not among the results, which a script may take for records
		_ = writeJSON(c.errs, failure{Error: text, Refused: isRefusal(err)})
		return
	}
	for i, line := range strings.Split(text, "\n") {
		if line = clean(strings.TrimSpace(line)); i == 0 {
			line = "countersign: " + line
		} else {
			line = "  " + line
		}
		fmt.Fprintln(c.errs, line)
	}
}

func (c *call) carryOut(ctx context.Context, args []string) (found bool, err error) {
	if err := c.parse(args); err != nil {
		return false, err
	}
	if c.access != itself && c.access != noStore {
		if c.db, err = c.open(ctx, c.access); err != nil {
			return false, err
		}
		defer func() { err = errors.Join(err, c.db.close()) }()
	}
	return c.run(ctx, c)
}

// misused says that the command can't be understood.
func (c *call) misused(why string) error {
	return fmt.Errorf("%s (see countersign %s -h)", why, c.name)
}

func (c *call) help(f *flag.FlagSet) {
	synopsis := c.name + " [flags]"
	if c.access != noStore {
		synopsis = strings.TrimSpace(synopsis + " [DATABASE] " + c.command.args)
	}
	fmt.Fprintf(c.out, "%s\n\n  countersign %s\n\nFor example:\n\n  countersign %s %s\n\n", c.about, synopsis, c.name, c.example)
	if c.access != noStore {
		fmt.Fprintf(c.out, "DATABASE is a SQLite file, or the connection string of a Postgres or MongoDB database.\nThe default is the variable %s, and then %s.\n\n", databaseVariable, commonVariable)
	}
	f.SetOutput(c.out)
	f.PrintDefaults()
}

func usage(w io.Writer) {
	fmt.Fprintf(w, "countersign looks after the store of an application.\n\n")
	t := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	for _, c := range commands {
		fmt.Fprintf(t, "  countersign %s %s\t%s\n", c.name, c.args, c.about)
	}
	_ = t.Flush() // what can't be written can't be complained about
	fmt.Fprintf(w, "\nName the database before the other arguments, or set %s or %s.\n", databaseVariable, commonVariable)
	fmt.Fprintf(w, "A SUBJECT names a record, as in job/ID or effect/OWNER/ID: status, list and show print them. The beginning of a job's id will do.\n")
	fmt.Fprintf(w, "A TRIGGER is a kind of job. Flows have their own name, and flow:NAME leaves out the jobs with that name.\n")
	fmt.Fprintf(w, "countersign COMMAND -h has an example and the flags.\n")
}
