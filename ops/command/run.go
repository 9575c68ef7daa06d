package command

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/internal/operating/commandhook"
	"github.com/countersign/countersign/internal/operating/printable"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
)

const (
	exitFound = 1
	exitError = 2
)

// A command is what the first argument names.
type command struct {
	name    string
	alias   string // another name, or ""
	args    string // after the database, as in "RECORD..."
	about   string // the list of all commands has only its first sentence
	example string // without the names of the program and the command
	access  Access

	flags        func(o *options, f *flag.FlagSet)
	tablesFlags  func(o *options, f *flag.FlagSet) // only in a program that has -tables
	builtinFlags func(o *options, f *flag.FlagSet) // only in the command countersign
	own          func(c *call, arg string) bool    // whether an argument is not the database; nil if there are no others
	min, most    int                               // how many arguments there are after the database
	takesFile    bool                              // an argument can be an export
	onlyReads    func(o *options) bool             // whether it changes nothing with these flags; can be nil
	run          func(ctx context.Context, c *call) (found bool, err error)
}

func (c *command) allNames() []string {
	if c.alias == "" {
		return []string{c.name}
	}
	return []string{c.name, c.alias}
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
	round            int
	withoutUndo      bool
	payload          bool
	keys, keysTables string
	replace          bool
	shard, backfill  bool
	limit            int
	filterFlags      ops.Filter // as typed: see [call.filter]
	tenant           string     // of the commands that take no filter
	newest, prefix   bool
	scan             bool
	all              bool
	listen           string
	readOnly         bool
	answers, inbox   age
	jobs, effects    age
	jobIDs           age
	maxAge           age
	ownerPrefix      string
	until            moment // of the command acts

	actsOptions
	eraseOptions
	limitsOptions
	signalOptions
}

// A call is one run of a command.
type call struct {
	*command
	options
	program  Program
	names    commandhook.Names
	database string
	named    bool   // the database is an argument, and not from the environment
	variable string // that has named the database, or ""
	args     []string
	db       Backend

	definedFlags *flag.FlagSet
	typed        []typedFlag

	in        io.Reader
	out, errs io.Writer
	width     int // of out, if that is a terminal
}

// Run is [Main] for tests, and for a program that has other commands too. args are the arguments after the program's name. Only import
// reads in, and signal and outcome for the value "-". When ctx ends, the command stops. The backend is closed before Run returns.
//
// The exit code is 0 if all is well, 1 if status or verify has found a problem or something was refused, and 2 after an error.
func Run(ctx context.Context, p Program, args []string, in io.Reader, out, errs io.Writer) (exitCode int) {
	c := newCall(p)
	c.in, c.out, c.errs = in, out, errs
	c.width = terminalWidth(out)
	args = cleanArguments(args)
	if len(args) == 0 {
		c.usage(errs)
		return exitError
	}
	c.json = asksForJSON(args) // also for a mistake that comes before that flag
	args = c.commandFirst(args)
	if isHelp(args[0]) {
		c.usage(out)
		return 0
	}
	c.command = commandNamed(args[0])
	if c.command == nil {
		c.complain(c.noSuchCommand(args[0], c.hideArguments(args[0], args)))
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
	for _, prefix := range []string{"countersign: ", "ops: ", "store: "} {
		text = strings.TrimPrefix(text, prefix)
	}
	text = c.errorText(text)
	if schema, ok := errors.AsType[*store.SchemaVersionError](err); ok && schema.Found == 0 { // its own text is for programmers
		text = c.adviseOnMissingSchema(schema, errors.Is(err, stepsql.ErrUnversioned))
	}
	if c.json { // not among the results, which a script may take for records
		_ = writeJSON(c.errs, failure{Error: text, Refused: isRefusal(err)})
		return
	}
	for i, line := range strings.Split(text, "\n") {
		if line = clean(strings.TrimSpace(line)); i == 0 {
			line = c.program.Name + ": " + line
		} else {
			line = "  " + line
		}
		fmt.Fprintln(c.errs, line)
	}
}

// adviseOnMissingSchema returns what to do about a database that has no schema version. isUnversioned says that it has
// the tables.
func (c *call) adviseOnMissingSchema(schema *store.SchemaVersionError, isUnversioned bool) string {
	const warning = "Don't migrate a database that is about to get a copy of another one, by a restore or by replication. " +
		"The copy would fail on the tables and rows that exist"
	check := "its name"
	if c.program.hasTablesFlag() {
		check += ", and -tables"
	}
	name := c.program.Name
	switch {
	case isUnversioned:
		const problem = "the tables exist, but schema_versions is empty, as after a schema-only dump"
		return fmt.Sprintf("%s.\n%s.\nTo use it as a new, empty store instead, run %s migrate", problem, warning, name)
	case schema.Known == 0: // a backend without versions can't say whether there are older tables
		const problem = "the database's tables are missing or out of date"
		return fmt.Sprintf("%s: check %s. %s migrate creates them, or updates them.\n%s", problem, check, name, warning)
	}
	const problem = "the database has no tables of this library"
	return fmt.Sprintf("%s: check %s. %s migrate creates them.\n%s", problem, check, name, warning)
}

// errorText returns the text of an error as this program prints it: with its own name in advice, and without passwords.
func (c *call) errorText(text string) string {
	text = printable.Advice(text, c.program.Name)
	for _, name := range []string{c.database, c.keys} {
		text = c.names.Hide(text, name)
	}
	return text
}

func (c *call) carryOut(ctx context.Context, args []string) (found bool, err error) {
	if err := c.parse(args); err != nil {
		return false, err
	}
	if c.access != itself && c.access != noStore {
		if c.db, err = c.open(ctx, c.access); err != nil {
			return false, err
		}
		defer func() { err = errors.Join(err, c.db.Close()) }()
	}
	return c.run(ctx, c)
}

// misused says that the command can't be understood.
func (c *call) misused(why string) error {
	return fmt.Errorf("%s (see %s %s -h)", why, c.program.Name, c.name)
}
