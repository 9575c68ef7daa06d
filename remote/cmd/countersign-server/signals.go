package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// copyWindow is how long a repeated signal counts as a copy of the first one. A wrapper such as go tool or uv run passes
// on a signal that the whole process group has got, so one Ctrl-C arrives twice.
const copyWindow = 500 * time.Millisecond

var stopSignals = []os.Signal{os.Interrupt, syscall.SIGTERM}

// untilStopSignal returns a context that ends at the first SIGTERM or Ctrl-C.
func untilStopSignal() context.Context {
	ctx, stop := context.WithCancel(context.Background())
	received := make(chan os.Signal, 1)
	signal.Notify(received, stopSignals...)
	go func() { beginStop(<-received, stop, signal.Reset) }()
	return ctx
}

// beginStop calls stop, and gives the signals their default action back, so that another one ends the process at once.
// The signal that came first stays caught for copyWindow.
func beginStop(first os.Signal, stop func(), reset func(...os.Signal)) {
	for _, other := range stopSignals {
		if other != first {
			reset(other)
		}
	}
	stop()
	time.Sleep(copyWindow)
	reset(first)
}
