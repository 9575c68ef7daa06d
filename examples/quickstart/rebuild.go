package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"
)

const importPath = "github.com/countersign/countersign/examples/quickstart"

// runWithDrivers builds this program with the drivers of the servers, runs it with the arguments, and returns its exit status.
//
// It does not use go run, which passes on neither a signal nor the status. Ctrl-C in a terminal reaches the other program twice:
// directly, and through this one.
func runWithDrivers(ctx context.Context, args []string) (status int, err error) {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	defer stop()
	dir, err := os.MkdirTemp("", "countersign-quickstart-")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }()

	log.Println("Compiling the drivers of Postgres and MongoDB. The first time, that takes a while.")
	program := filepath.Join(dir, "quickstart.exe") // Windows needs the suffix
	build := interruptible(ctx, "go", "build", "-tags=servers", "-buildvcs=false", "-ldflags=-s", "-o", program, importPath)
	build.Dir = sourceDir()
	build.Env = append(os.Environ(), "GOTMPDIR="+dir) // an interrupted build leaves its files
	if err := build.Run(); err != nil {
		return 0, fmt.Errorf("%w\nFor a server, run this in a clone of the library, or use a program from: go build -tags servers %s", err, importPath)
	}

	cmd := interruptible(ctx, program, args...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	err = cmd.Run()
	if cmd.ProcessState == nil || !cmd.ProcessState.Exited() {
		return 0, err // it has not started, or a signal has ended it
	}
	return cmd.ProcessState.ExitCode(), nil
}

// interruptible returns a command that gets an interrupt when ctx ends, and so can clean up.
func interruptible(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...) //nolint:gosec // the go command, or what it has built
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.Stderr = os.Stderr
	return cmd
}

// sourceDir returns the folder that this program was built from, in a clone or in the module cache. If that is gone, or unknown
// because of -trimpath, it returns the working directory.
func sourceDir() string {
	_, file, _, _ := runtime.Caller(0)
	if _, err := os.Stat(file); err != nil {
		return "."
	}
	return filepath.Dir(file)
}
