package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/store/sqlite"
)

// startWorker starts this program as a worker process. kill ends it as kill -9 does. If it ends before that, fail gets the reason.
func startWorker(ctx context.Context, fail func(error), database, url string, clock ahead) (kill func(), err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	process := exec.CommandContext(ctx, self, "work", database, url, time.Duration(clock).String()) //nolint:gosec // this program
	process.Stderr = os.Stderr
	if _, err = process.StdinPipe(); err == nil { // see work
		err = process.Start()
	}
	if err != nil {
		cancel()
		return nil, err
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		err := process.Wait()
		if ctx.Err() == nil {
			fail(errors.Join(errors.New("the worker has ended by itself"), err))
		}
	}()
	return func() {
		cancel()
		<-ended
	}, nil
}

func isWorkerProcess() bool { return len(os.Args) == 5 && os.Args[1] == "work" }

// work is the worker process.
func work(database, url, clock string) error {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() { // the pipe closes if the example itself is killed, so no worker stays behind
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	offset, err := time.ParseDuration(clock)
	if err != nil {
		return fmt.Errorf("read the offset of the clock: %w", err)
	}
	db, err := sqlite.Open(ctx, database, &sqlite.Options{Clock: ahead(offset)})
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	s, err := newService(ctx, db, client{url, http.DefaultClient}, app.Worker)
	if err != nil {
		return err
	}
	return s.Run(ctx)
}

// ahead is a clock that is ahead of the real one. A real worker waits until the lease of a killed one has ended, by default for up to a
// minute. The example skips that time.
type ahead time.Duration

func (a ahead) Now() time.Time { return time.Now().Add(time.Duration(a)) }
