package crashes

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/storetest/internal/suite"
)

// runChild runs this test binary as a child process, with only the current test, on the
// database at location. The child ends when it is killed or has finished. unharmed means
// that it finished. report gets every other line that the child prints with ladderMark.
func runChild(t suite.T, location, step, stdin string, patience time.Duration, report func(line string) error) (unharmed bool, err error) {
	self, err := os.Executable()
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, self, "-test.run="+OnlyTest(t.Name()), "-test.count=1", "-test.short="+strconv.FormatBool(testing.Short()))
	cmd.Env = append(os.Environ(), LadderTest+"="+t.Name(), ladderLocation+"="+location, ladderStep+"="+step)
	cmd.Stdin = strings.NewReader(stdin)
	out, ended := cmd.CombinedOutput()
	killed := false
	lines := bufio.NewScanner(bytes.NewReader(out))
	for lines.Scan() {
		line, ok := strings.CutPrefix(lines.Text(), ladderMark)
		switch {
		case !ok:
		case line == "killed":
			killed = true
		case line == "through":
			unharmed = true
		default:
			if err := report(line); err != nil {
				return false, err
			}
		}
	}
	if killed == unharmed || unharmed != (ended == nil) || ctx.Err() != nil {
		return false, errors.Join(fmt.Errorf("the child process was neither killed at its step nor did it finish:\n%.4000s", out), ended, ctx.Err())
	}
	return unharmed, nil
}

// OnlyTest returns the -test.run pattern that matches exactly one test or subtest.
func OnlyTest(name string) string {
	parts := strings.Split(name, "/")
	for i, part := range parts {
		parts[i] = "^" + regexp.QuoteMeta(part) + "$"
	}
	return strings.Join(parts, "/")
}
