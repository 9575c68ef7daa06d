package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"strings"
	"time"
)

// raceFlags leave SQLite's translated C code without instrumentation. It works on memory outside
// Go's heap, which the detector ignores, and would only get slower. The driver's Go code is checked.
// SQLite takes a mutex for each allocation. A mutex reports to the detector by itself, so its atomic operations need no instrumentation.
// The detector also turns on checks of unsafe pointers, which only our own packages get.
// With -trimpath, nested modules would compile the library again, because its version is then a part of its paths.
var raceFlags = []string{
	"-race",
	"-trimpath=false",
	"-gcflags=all=-dwarf=false -d=checkptr=0",
	"-gcflags=github.com/countersign/countersign/...=-dwarf=false",
	"-gcflags=modernc.org/sqlite/lib=-dwarf=false -race=false",
	"-gcflags=modernc.org/libc/...=-dwarf=false -race=false",
	"-gcflags=modernc.org/memory=-dwarf=false -race=false",
	"-gcflags=internal/sync=-dwarf=false -race=false",
}

// A testPackage is a package to test, or without tests to compile. Both folders are relative to the repository.
type testPackage struct {
	module     string
	folder     string
	importPath string
	hasTests   bool
}

// A filter has the values of go test's flags -run and -skip. The zero filter chooses all tests.
type filter struct{ run, skip string }

// A job is one run of go test on one package.
type job struct {
	testPackage
	filter  filter
	hasRace bool
}

func (j job) String() string {
	if j.hasRace {
		return j.folder + " (race)"
	}
	return j.folder
}

func (j job) run(ctx context.Context, timeout time.Duration) result {
	// -count=1, because go's cache of results doesn't know the servers or the programs that tests build.
	args := []string{"test", "-json", "-count=1", "-parallel=4", "-timeout=" + timeout.String()}
	args = append(args, "-run="+j.filter.run, "-skip="+j.filter.skip)
	if j.hasRace {
		args = append(args, raceFlags...)
	}
	events, err := runGo(ctx, j.module, append(args, j.importPath)...)
	return newResult(j, events, err)
}

func listPackages(ctx context.Context, modules []string) ([]testPackage, error) {
	const format = "{{.Module.Path}} {{.ImportPath}} {{if or .TestGoFiles .XTestGoFiles}}tests{{else}}none{{end}}"
	var packages []testPackage
	for _, module := range modules {
		// With -find, go downloads no dependencies of a module that may not be tested.
		out, err := runGo(ctx, module, "list", "-find", "-e", "-f", format, "./...")
		if err != nil {
			return nil, fmt.Errorf("list the packages of %s: %w", module, err)
		}
		for line := range strings.Lines(string(out)) {
			var modulePath, importPath, files string
			if _, err := fmt.Sscan(line, &modulePath, &importPath, &files); err != nil {
				return nil, fmt.Errorf("go list printed %q: %w", line, err)
			}
			folder := path.Join(module, strings.TrimPrefix(importPath, modulePath))
			packages = append(packages, testPackage{module: module, folder: folder, importPath: importPath, hasTests: files == "tests"})
		}
	}
	return packages, nil
}

// checkRaceDetector returns why this machine has no race detector, or nil.
func checkRaceDetector(ctx context.Context) error {
	// This fails on an unsupported system, and without cgo, which go turns off if it finds no C compiler.
	_, err := runGo(ctx, ".", "list", "-race", "runtime/race")
	return err
}

// runGo runs the go command and returns its standard output, also after an error.
func runGo(ctx context.Context, dir string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = dir
	// By default, each process with the detector sleeps for a second before it exits.
	cmd.Env = append(cmd.Environ(), "GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE"))
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && len(exit.Stderr) > 0 {
		return out, fmt.Errorf("%s: %w", bytes.TrimSpace(exit.Stderr), err)
	}
	return out, err
}
