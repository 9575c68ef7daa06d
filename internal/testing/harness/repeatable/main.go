package repeatable

import (
	"bytes"
	cryptorand "crypto/rand"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"testing"
)

// asBuiltVariable tells a test program not to link itself again. So tests can start programs that they have built with their own flags.
const asBuiltVariable = "COUNTERSIGN_TEST_AS_BUILT"

var (
	isEdited string // the linker sets it for the edited runtime
	linkErr  error  // why the tests run without that runtime, although they should have it
)

// Main runs the tests with the edited runtime, and returns the exit code.
//
// A program that was built with the race detector, with coverage or with an overlay runs as it is, because the second link would
// lose these. So does one whose link fails, for example with a new version of Go. Then only [Check] fails.
func Main(m *testing.M) int {
	if isEdited != "" {
		cryptorand.Reader = randomBytes{}
		return m.Run()
	}
	runsAsBuilt := os.Getenv(asBuiltVariable) != "" || hasOwnBuild()
	linkErr = os.Setenv(asBuiltVariable, "1")
	if runsAsBuilt || linkErr != nil {
		return m.Run()
	}
	code, err := linkAndRun()
	if err != nil {
		linkErr = err
		fmt.Fprintln(os.Stderr, "The seeds of this run don't repeat exactly:", err)
		return m.Run()
	}
	return code
}

// hasOwnBuild reports whether the program has flags that the go command does not take from GOFLAGS again.
func hasOwnBuild() bool {
	info, ok := debug.ReadBuildInfo()
	hasRace := ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
	goCommand, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", os.Getppid())) // a program has no record of its overlay
	return hasRace || testing.CoverMode() != "" || bytes.Contains(goCommand, []byte("-overlay"))
}

func linkAndRun() (code int, err error) {
	dir, err := os.MkdirTemp("", "repeatable")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	program, err := link(dir)
	if err != nil {
		return 0, err
	}
	tests := exec.Command(program, os.Args[1:]...)
	tests.Stdout = os.Stdout
	tests.Stderr = os.Stderr
	err = tests.Run()
	if exit, hasFailed := errors.AsType[*exec.ExitError](err); hasFailed {
		return max(exit.ExitCode(), 1), nil
	}
	return 0, err
}

// randomBytes reads from math/rand/v2, and so from the generator of the caller's bubble.
type randomBytes struct{}

func (randomBytes) Read(p []byte) (int, error) {
	for i := range p {
		p[i] = byte(rand.Uint32())
	}
	return len(p), nil
}
