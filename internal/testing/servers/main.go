// Package servers finds or starts the servers that tests need, for the command internal/testservers.
package servers

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/countersign/countersign/internal/testing/serverenv"
)

var (
	forClusters   = flag.Bool("clusters", false, "start the nodes that tests of clusters ask for, instead of shared servers")
	forBrokers    = flag.Bool("brokers", false, "start Kafka, RabbitMQ and ElasticMQ instead of MongoDB and PgBouncer")
	withKafka3    = flag.Bool("kafka3", true, "with -brokers, start Kafka 3 beside Kafka 4")
	forMySQL      = flag.Bool("mysql", false, "start only MySQL")
	pgVersion     = flag.Int("postgres", 0, "start this major `version` of Postgres, and no MongoDB")
	allowsMissing = flag.Bool("allow-missing", false, "run the command also without a database that can't be had, unless "+requireVariable+" lists it")
	inMemory      = flag.Bool("tmpfs", false, "keep temporary files and the servers' data in "+memoryFolder+", if it has room")
)

// Main runs the command, and returns its exit code.
func Main() int {
	flag.Parse()
	return run(flag.Args())
}

func run(command []string) int {
	if err := serverenv.CheckRequired(); err != nil { // the command gets another list, so its tests would not notice
		fmt.Fprintln(os.Stderr, "testservers:", err)
		return 1
	}
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer cancel()
	go func() { waitForParentExit(ctx); cancel() }()
	code := 0
	body := func(vars []string) (err error) {
		if len(command) == 0 {
			for _, v := range vars {
				name, value, _ := strings.Cut(v, "=")
				fmt.Printf("export %s='%s'\n", name, value)
			}
			fmt.Fprintln(os.Stderr, "The servers run until this is interrupted.")
			<-ctx.Done()
			return nil
		}
		code, err = runCommand(ctx, command, vars)
		return err
	}
	var err error
	if *inMemory {
		err = withTempInMemory(func() error { return serve(ctx, body) })
	} else {
		err = serve(ctx, body)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "testservers:", err)
		return 1
	}
	return code
}

// serve calls body with the environment variables of the servers that the flags ask for.
func serve(ctx context.Context, body func(vars []string) error) error {
	if *pgVersion == 0 {
		return serveKinds(ctx, postgresKind, kinds, body)
	}
	return withPostgresVersion(ctx, *pgVersion, func(postgres kind) error {
		return serveKinds(ctx, postgres, []kind{postgres}, body)
	})
}

// serveKinds starts the databases, unless a flag asks for clusters, for MySQL, or for brokers and postgres.
func serveKinds(ctx context.Context, postgres kind, databases []kind, body func(vars []string) error) error {
	if *forClusters {
		return withLauncher(ctx, body)
	}
	fmt.Fprintln(os.Stderr, "testservers: finding or starting the servers")
	started := time.Now()
	stopProgress := printProgress(os.Stderr, started)
	defer stopProgress()
	ready := func(vars []string) error {
		stopProgress()
		fmt.Fprintln(os.Stderr, "testservers: ready after", time.Since(started).Round(time.Second))
		return body(vars)
	}
	if *forMySQL {
		return withServers(ctx, os.Stderr, []kind{mysqlKind}, ready)
	}
	if *forBrokers {
		servers := append([]kind{postgres}, brokerKinds...)
		servers = slices.DeleteFunc(servers, func(k kind) bool { return k.name == "kafka3" && !*withKafka3 })
		return withServers(ctx, os.Stderr, servers, ready)
	}
	databases = slices.Clone(databases)
	for i := range databases {
		databases[i].isOptional = *allowsMissing
	}
	return withServers(ctx, os.Stderr, databases, func(vars []string) error {
		return withPgBouncer(ctx, os.Stderr, vars, ready)
	})
}

// printProgress prints a line every ten seconds until stop is called, because an installation can take minutes.
func printProgress(out io.Writer, started time.Time) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		ticks := time.Tick(10 * time.Second)
		for {
			select {
			case <-ticks:
				fmt.Fprintln(out, "testservers: still installing or starting after", time.Since(started).Round(time.Second))
			case <-ctx.Done():
				return
			}
		}
	}()
	return stop
}

// withServers starts the missing servers, calls body with the environment variables, and
// stops the servers again. It stops them even if a start fails, or if a start or body
// panics.
func withServers(ctx context.Context, out io.Writer, kinds []kind, body func(vars []string) error) (err error) {
	type found struct {
		server *server
		err    error
	}
	results := make([]chan found, len(kinds))
	for i, k := range kinds {
		results[i] = make(chan found, 1)
		go func() {
			var f found
			defer func() {
				if p := recover(); p != nil {
					f.err = fmt.Errorf("%s: panic: %v\n%s", k.name, p, debug.Stack())
				}
				results[i] <- f
			}()
			if os.Getenv(k.variable) == "" { // if the variable is set, use that server
				f.server, f.err = startFirstAvailable(ctx, out, k)
			}
		}()
	}
	var names, vars []string
	for i, k := range kinds {
		f := <-results[i]
		if f.err != nil && k.isOptional && !serverenv.IsRequired(k.name) && ctx.Err() == nil {
			defer fmt.Fprintf(out, "\nThe tests that need %s were skipped: %v\n", k.name, f.err) // last, where it is read
			continue
		}
		names = append(names, k.name)
		err = errors.Join(err, f.err)
		if f.server == nil {
			if f.err == nil {
				vars = append(vars, k.variable+"="+os.Getenv(k.variable))
			}
			continue
		}
		control, controlErr := serveControl(f.server, f.server.start)
		if controlErr != nil {
			err = errors.Join(err, controlErr)
			continue
		}
		defer func() { err = errors.Join(err, control.close()) }()
		vars = append(vars, k.variable+"="+f.server.address, k.control+"="+control.url)
	}
	if err != nil {
		return err
	}
	return body(append(vars, requireVariable+"="+strings.Join(names, ",")))
}

// shutdownTimeout is how long a process may take to end after a signal.
const shutdownTimeout = 10 * time.Second

// runCommand runs the command in its own process group and returns its exit code. It
// kills the whole group at the end, so that no process is left.
func runCommand(ctx context.Context, command, vars []string) (code int, err error) {
	cmd := exec.CommandContext(ctx, command[0], command[1:]...) //nolint:gosec // the user's own command
	cmd.Env = append(os.Environ(), vars...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = inGroup(syscall.SIGKILL)
	cmd.Cancel = func() error { return signalGroup(cmd.Process, syscall.SIGTERM) }
	cmd.WaitDelay = shutdownTimeout
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	defer func() { _ = signalGroup(cmd.Process, syscall.SIGKILL) }()
	err = cmd.Wait()
	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		if code = exit.ExitCode(); code < 0 {
			return 0, fmt.Errorf("%s: %w", command[0], exit)
		}
		return code, nil
	}
	return 0, err
}
