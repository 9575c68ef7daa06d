package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/countersign/countersign/internal/loopback"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
)

// serveConsole runs the shop of traffic.go and serves its console, until Ctrl-C.
func serveConsole(ctx context.Context, p place, out io.Writer) error {
	// The signals stay caught until the program ends, so that a second one does not cut off the cleanup: see runWithDrivers.
	ctx, _ = signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	if err := playLastHour(ctx, p); err != nil {
		return err
	}
	db, err := open(ctx, p)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	page, err := console.New(db, console.Options{
		Title: "quickstart",
		Authenticate: func(*http.Request) (console.Operator, error) { // only you have the link
			return console.Operator{Name: "you", MayAct: true, MaySeePayloads: true}, nil
		},
	})
	if err != nil {
		return err
	}
	server, err := loopback.Listen(ctx, "")
	if err != nil {
		return err
	}
	runners := append(shopRunners(db), func(ctx context.Context) error { return server.Serve(ctx, page) })
	fmt.Fprintf(out, "\nOrders keep coming now, and a few get stuck. Find out why, and get them going:\n\n  %s\n\n", server.Link())
	fmt.Fprintf(out, "Search for %s to read its story. Ctrl-C ends everything.\n", orderID(doubtfulOrder))
	return runAll(ctx, runners)
}

func shopRunners(db backend) []func(context.Context) error {
	switch db := db.(type) {
	case *sqlite.Store:
		return newShop(db).runners()
	case *memory.Store:
		return newShop(db).runners()
	default:
		return shopRunnersOnServer(db)
	}
}

// runAll runs functions until ctx ends or one of them fails.
func runAll(ctx context.Context, runners []func(context.Context) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	errs := make([]error, len(runners))
	var group sync.WaitGroup
	for i, run := range runners {
		group.Go(func() {
			err := run(ctx)
			if ctx.Err() == nil {
				errs[i] = err
			}
			stop()
		})
	}
	group.Wait()
	return errors.Join(errs...)
}
