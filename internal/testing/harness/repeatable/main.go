package repeatable

import (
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

// optInVariable asks for the edited runtime. The programs that the tests start don't inherit it.
const optInVariable = "COUNTERSIGN_TEST_REPEATABLE"

var isEdited string // the linker sets it for the edited runtime

// Main runs the tests, and returns the exit code. They get the edited runtime if COUNTERSIGN_TEST_REPEATABLE is set.
// A program with the race detector or with coverage runs as it is, because the second link would lose these.
func Main(m *testing.M) int {
	if isEdited != "" {
		cryptorand.Reader = randomBytes{}
		return m.Run()
	}
	if os.Getenv(optInVariable) == "" || isInstrumented() {
		return m.Run()
	}
	code, err := linkAndRun()
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s is set, but the runtime can't be edited: %v\n", optInVariable, err)
		return 1
	}
	return code
}

func isInstrumented() bool {
	info, ok := debug.ReadBuildInfo()
	hasRace := ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
	return hasRace || testing.CoverMode() != ""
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
	tests.Env = append(os.Environ(), optInVariable+"=")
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
