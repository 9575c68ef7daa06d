// Package tier lets a test say which of the three commands runs it: make test, .ci/run or make thorough. A test that says nothing
// is in make test if its package is, and else in .ci/run.
package tier

import (
	"os"
	"runtime"
	"strings"
	"testing"
)

// Slow skips a test under go test -short, and so moves it from make test to CI. Call it first in a top-level test: CI runs only
// the top-level tests again that make test has skipped, so it would never run such a subtest.
func Slow(t *testing.T) {
	t.Helper()
	if strings.Contains(t.Name(), "/") {
		t.Fatal("only a top-level test can call tier.Slow")
	}
	if testing.Short() {
		t.Skip("slow: make test-all runs it")
	}
}

// Thorough skips a test or a subtest unless [IsThorough].
func Thorough(t testing.TB) {
	t.Helper()
	if !IsThorough() {
		t.Skip("rare: make thorough runs it")
	}
}

// SkipOnWindows skips a test that can't apply on Windows, and so under make test-windows. why completes "on Windows, ".
func SkipOnWindows(t testing.TB, why string) {
	t.Helper()
	if runtime.GOOS == "windows" {
		t.Skip("on Windows, " + why)
	}
}

// IsThorough reports whether COUNTERSIGN_TEST_THOROUGH is 1, as under make thorough.
func IsThorough() bool { return os.Getenv("COUNTERSIGN_TEST_THOROUGH") == "1" }
