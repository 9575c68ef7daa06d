package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/backend/builtin"
)

const (
	defaultAddress      = "127.0.0.1:7411"
	exampleAdminAddress = "127.0.0.1:9090"
	tokenVariable       = "COUNTERSIGN_TOKEN"

	consolePasswordVariable = "COUNTERSIGN_CONSOLE_PASSWORD"
)

const usage = `Usage: countersign-server [flags] [DATABASE]

Serves a store over gRPC and JSON. For a first start:

  export COUNTERSIGN_TOKEN=$(openssl rand -hex 32)
  countersign-server -create shop.db

DATABASE is a SQLite file, or the connection string of a Postgres or MongoDB database.
The default is the variable COUNTERSIGN_DATABASE, and then DATABASE_URL.

Without -tokens, COUNTERSIGN_TOKEN is the only token. It has all rights in the event store "default",
except signal-flows, cancel-flows and read-flows, which only a tokens file can give.

-admin serves /alerts and /metrics, which need no token. If COUNTERSIGN_CONSOLE_PASSWORD is set,
it also serves the console at /.

Flags:
`

// A config is what the arguments and the environment say.
type config struct {
	database, tables string
	keys, keysTables string
	create           bool
	newJobs          bool

	keep, keepJobIDs period
	pruneInterval    period

	listen            string
	certFile, keyFile string
	plaintext         bool
	maxStreams        int

	tokensFile string
	token      string // only without a tokensFile

	admin           string // empty without an admin server
	jobAge          time.Duration
	consolePassword string // empty without a console
}

func (c *config) flags() *flag.FlagSet {
	f := flag.NewFlagSet("countersign-server", flag.ContinueOnError)
	f.SetOutput(io.Discard) // its messages can quote a password
	f.BoolVar(&c.create, "create", false, "create the store if it is missing, and update its tables")
	f.BoolVar(&c.newJobs, "new-jobs", true, "turn the rows that programs insert into the table new_jobs into jobs")
	f.StringVar(&c.tables, "tables", "", "the `name` of the schema of the tables on Postgres, or the prefix of their names elsewhere")
	f.StringVar(&c.keys, "keys", "", "the `database` that has the keys of personal data (default $COUNTERSIGN_KEYS)")
	f.StringVar(&c.keysTables, "keys-tables", "", "the `name` that -tables would be for the database of -keys")
	f.Var(&c.keep, "keep", "how long finished jobs are kept: a `time` such as 30d, or forever")
	f.Var(&c.keepJobIDs, "keep-job-ids", "the `time` after which a finished job's id is deleted too, so that it can run again, or forever; by default, ids are kept for ever, but those of schedules' ticks are deleted with their jobs")
	f.Var(&c.pruneInterval, "prune-interval", "the `time` between two passes of retention, by which a deletion can be late (default at most 1d)")
	f.StringVar(&c.listen, "listen", defaultAddress, "the `address` to listen on; the port 0 is any free one")
	f.StringVar(&c.tokensFile, "tokens", "", "the JSON `file` with each caller's name, token, scopes and rights; it is read again when it changes")
	f.StringVar(&c.certFile, "tls-cert", "", "the PEM `file` with the certificate and its chain; it is read again when it changes")
	f.StringVar(&c.keyFile, "tls-key", "", "the PEM `file` with the certificate's private key")
	f.BoolVar(&c.plaintext, "plaintext", false, "serve without TLS on an address that is not loopback, such as behind a proxy")
	f.IntVar(&c.maxStreams, "max-streams", 0, "the `number` of streams that each caller can have open, instead of the default")
	f.StringVar(&c.admin, "admin", "", "the `address` for /alerts, /metrics and the console, such as "+exampleAdminAddress+"; off by default")
	f.DurationVar(&c.jobAge, "job-age", defaultAge, "the `time` that a job may wait before /alerts reports it (JobAge), such as 90s or 2h")
	return f
}

func printHelp(w io.Writer) {
	fmt.Fprintf(w, "%s", usage)
	f := new(config).flags()
	f.SetOutput(w)
	f.PrintDefaults()
}

func parseConfig(args []string, getenv func(string) string) (config, error) {
	var c config
	f := c.flags()
	var databases []string
	for { // flags can also follow the database
		if err := f.Parse(args); err != nil {
			return config{}, fmt.Errorf("%w: see countersign-server -h", err)
		}
		if f.NArg() == 0 {
			break
		}
		databases = append(databases, f.Arg(0))
		args = f.Args()[1:]
	}
	if err := refuseEmptyFlags(f); err != nil {
		return config{}, err
	}

	variable := func(name string) string { return strings.TrimRight(getenv(name), "\r\n") } // as from a file
	switch len(databases) {
	case 0:
		c.database = cmp.Or(variable("COUNTERSIGN_DATABASE"), variable("DATABASE_URL"))
	case 1:
		c.database = databases[0]
		if name, _, _ := strings.Cut(c.database, "="); f.Lookup(name) != nil && !exists(c.database) {
			return config{}, fmt.Errorf("the argument %s looks like a mistake: write -%s, or ./%s for a file", name, name, name)
		}
	default:
		return config{}, fmt.Errorf("there are %d arguments, and only the database is one: put a connection string in quotes", len(databases))
	}
	c.keys = cmp.Or(c.keys, variable("COUNTERSIGN_KEYS"))
	c.consolePassword = variable(consolePasswordVariable)
	if c.tokensFile == "" { // clients use the variable too, so beside a file it must grant nothing
		c.token = variable(tokenVariable)
	}
	return c, c.check()
}

// refuseEmptyFlags finds the flags whose value was a variable that is not set. Their defaults would serve without TLS, without
// encryption, or with all rights. Without quotes, such a variable makes its flag take the next flag.
func refuseEmptyFlags(f *flag.FlagSet) (err error) {
	f.Visit(func(set *flag.Flag) {
		value := set.Value.String()
		next, _, _ := strings.Cut(strings.TrimLeft(value, "-"), "=")
		switch {
		case strings.HasPrefix(value, "-") && f.Lookup(next) != nil && !exists(value):
			err = fmt.Errorf("-%s has no value, because -%s follows it", set.Name, next)
		case value == "":
			err = fmt.Errorf("-%s is empty: give it a value, or leave it out", set.Name)
		}
	})
	return err
}

func (c *config) hasTLS() bool { return c.certFile != "" }

func (c *config) check() error {
	switch {
	case c.database == "":
		return errors.New("name the database, as in countersign-server shop.db, or set COUNTERSIGN_DATABASE")
	case c.tokensFile == "" && c.token == "":
		return errors.New("callers need tokens: pass -tokens FILE, or run: export " + tokenVariable + "=$(openssl rand -hex 32)")
	case c.hasTLS() != (c.keyFile != ""):
		return errors.New("TLS needs both -tls-cert and -tls-key")
	case c.hasTLS() && c.plaintext:
		return errors.New("pass either -tls-cert or -plaintext")
	case c.keysTables != "" && c.keys == "":
		return errors.New("-keys-tables needs -keys")
	case c.maxStreams < 0:
		return errors.New("-max-streams is negative")
	case c.jobAge <= 0:
		return errors.New("-job-age must be positive, such as 90s or 2h")
	case c.jobAge != defaultAge && c.admin == "":
		return errors.New("-job-age needs -admin, which serves /alerts")
	}
	return c.checkRetention()
}

// address returns where to listen. It refuses an address on which tokens would cross a network unencrypted, unless that is meant.
func (c *config) address() (*net.TCPAddr, error) {
	return c.resolve("-listen", c.listen, defaultAddress+" or :7411", "tokens")
}

// adminAddress is like address, for -admin.
func (c *config) adminAddress() (*net.TCPAddr, error) {
	return c.resolve("-admin", c.admin, exampleAdminAddress+" or :9090", "the metrics and the console's password")
}

// resolve returns the address that a flag has as its value. secrets says what an unencrypted connection would expose.
func (c *config) resolve(flagName, value, examples, secrets string) (*net.TCPAddr, error) {
	address, err := net.ResolveTCPAddr("tcp", value)
	if err != nil {
		return nil, fmt.Errorf("%s must be like %s: %w", flagName, examples, err)
	}
	if !address.IP.IsLoopback() && !c.hasTLS() && !c.plaintext {
		return nil, fmt.Errorf("other machines can reach %s %s, and %s would travel unencrypted: "+
			"pass -tls-cert and -tls-key, or -plaintext if a proxy or the network protects them", flagName, value, secrets)
	}
	return address, nil
}

const notShown = "(not shown)"

var (
	hasExtension = regexp.MustCompile(`\.[a-z][a-z0-9]{1,6}$`).MatchString
	hasPort      = regexp.MustCompile(`:\d{1,5}$`).MatchString
)

// hideSecrets returns a message without the arguments that can be a connection string, a token or a key. People put those in the wrong
// place, and the message goes to a log.
func hideSecrets(message string, args []string) string {
	message = builtin.HideArguments(message, args)
	for _, arg := range args {
		words := []string{arg}
		if strings.HasPrefix(arg, "-") { // package flag quotes the name or the value
			name, value, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
			words = []string{value, arg, name}
		}
		for _, word := range words {
			if mayBeSecret(word) {
				message = strings.NewReplacer(strconv.Quote(word), notShown, word, notShown).Replace(message)
			}
		}
	}
	return message
}

// mayBeSecret reports whether a word is long enough for a token, and is neither an address nor a path.
func mayBeSecret(word string) bool {
	if len(word) < shortestToken || hasExtension(word) || hasPort(word) || exists(word) {
		return false
	}
	folder := filepath.Dir(word)
	isInFolder := filepath.Dir(folder) != folder && exists(folder) // a token can have a slash, also at its beginning
	return !isInFolder
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
