// Command countersign is for operators: it says what is stuck in the store of an application, and why, and acts.
//
//	export COUNTERSIGN_DATABASE=shop.db    # or the URL of a Postgres or MongoDB database
//	countersign status                     # what waits, and what needs somebody
//	countersign list                       # jobs, effects, partitions and deliveries that are stuck
//	countersign find order-42              # the records that have an id of yours
//	countersign show SUBJECT               # the whole story of one of them, and what you can do
//	countersign retry -reason "the mail server is back" SUBJECT
//
// Run countersign -h for all commands, and countersign COMMAND -h for one of them. The guide is docs/operating.md.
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
	"slices"
	"strings"
	"text/tabwriter"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	os.Exit(run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)) //nolint:gocritic // the signals end with the process
}

const (
	exitFound = 1
	exitError = 2

	databaseVariable = "COUNTERSIGN_DATABASE"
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
	run       func(ctx context.Context, c *call) (found bool, err error)
}

// options are the values of all flags. Each command has some of them.
type options struct {
	tables           string
	json, dryRun     bool
	operator, reason string
	seen, evidence   string
	absent, giveUp   bool
	payload          bool
	keys, keysTables string
	replace          bool
	limit            int
	state            string
	since            age
	answers, inbox   age
	jobs, effects    age
}

// A call is one run of a command.
type call struct {
	*command
	options
	database string
	named    bool // the database is an argument, and not from the environment
	args     []string
	db       *database

	in        io.Reader
	out, errs io.Writer
}

func run(ctx context.Context, args []string, in io.Reader, out, errs io.Writer) int {
	if len(args) == 0 {
		usage(errs)
		return exitError
	}
	if slices.Contains([]string{"help", "-h", "-help", "--help"}, args[0]) {
		usage(out)
		return 0
	}
	at := slices.IndexFunc(commands, func(c command) bool { return c.name == args[0] })
	if at < 0 {
		fmt.Fprintf(errs, "countersign: there is no command %q: see countersign -h\n", hideConnectionStrings(args[0], args))
		return exitError
	}
	c := &call{command: &commands[at], in: in, out: out, errs: errs}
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

// complain prints an error, which can have stored text.
func (c *call) complain(err error) {
	text := err.Error()
	for _, prefix := range []string{"countersign: ", "ops: ", "store: "} {
		text = strings.TrimPrefix(text, prefix)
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

// parse reads the flags, which can also follow the other arguments.
func (c *call) parse(args []string) error {
	f := flag.NewFlagSet(c.name, flag.ContinueOnError)
	f.SetOutput(io.Discard)
	if c.access != noStore {
		f.StringVar(&c.tables, "tables", "", "the `name` of the schema of the tables on Postgres, or the prefix of their names elsewhere")
	}
	if c.flags != nil {
		c.flags(&c.options, f)
	}
	for {
		err := f.Parse(args)
		if errors.Is(err, flag.ErrHelp) {
			c.help(f)
			return err
		}
		if err != nil {
			return c.misused(hideConnectionStrings(err.Error(), args))
		}
		if f.NArg() == 0 {
			break
		}
		c.args, args = append(c.args, f.Arg(0)), f.Args()[1:]
	}
	if c.access == noStore {
		if len(c.args) > 0 {
			return c.misused("the command takes no arguments")
		}
		return nil
	}
	c.database = os.Getenv(databaseVariable)
	isOwn := len(c.args) == 0 || c.own != nil && c.own(c.args[0])
	if len(c.args) == 1 && c.most == 1 && c.database != "" && !isDatabase(c.args[0]) { // such as the name of a trigger
		isOwn = true
	}
	if !isOwn && (c.database == "" || len(c.args) > c.min) {
		c.database, c.args, c.named = c.args[0], c.args[1:], true
	}
	switch {
	case len(c.args) < c.min || len(c.args) > c.most:
		return c.misused("the arguments are " + strings.TrimSpace("[DATABASE] "+c.command.args))
	case c.database == "":
		return c.misused("no database is named: add it before the other arguments, or set " + databaseVariable)
	}
	return c.checkConnectionStrings()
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
		fmt.Fprintf(c.out, "DATABASE is the name of a SQLite file, or the connection string of a Postgres or MongoDB database.\nThe default is the variable %s.\n\n", databaseVariable)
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
	fmt.Fprintf(w, "\nName the database before the other arguments, or set %s.\nA SUBJECT names a record, as in job/ID or effect/OWNER/ID: status, list and show print them.\ncountersign COMMAND -h has an example and the flags.\n", databaseVariable)
}
