package main

import (
	"bufio"
	"io"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// With this variable, the test program is the quickstart. The services that it starts inherit it.
const beQuickstart = "COUNTERSIGN_TEST_BE_QUICKSTART"

func TestMain(m *testing.M) {
	if os.Getenv(beQuickstart) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

func quickstart(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), self, args...)
	cmd.Env = append(os.Environ(), beQuickstart+"=1")
	return cmd
}

func TestFirstCommandExplainsItsResult(t *testing.T) {
	t.Parallel()
	out, err := quickstart(t).CombinedOutput()
	require.NoError(t, err, string(out))
	for _, line := range []string{
		"its worker were killed 6 times", "The stock went down by 100.", "Each repeated delivery got the first answer.",
		"100 invoices went out, for 100 orders.", "Nothing was lost, and nothing happened twice.",
	} {
		assert.Contains(t, string(out), line)
	}
}

func TestReportNoticesWhatWentWrong(t *testing.T) {
	for name, spoil := range map[string]func(*world){
		"a second invoice": func(w *world) { w.takeMail("another key", orderID(0)) },
		"a lost invoice":   func(w *world) { delete(w.mails, orderID(0)) },
		"another answer":   func(w *world) { w.takeAnswer(orderID(0), "another") },
	} {
		w := newWorld()
		for n := range numOrders {
			w.takeAnswer(orderID(n), "first")
			w.takeMail("key of "+orderID(n), orderID(n))
		}
		require.NoError(t, w.report(io.Discard, numOrders))
		require.Error(t, w.report(io.Discard, numOrders+1))
		spoil(w)
		require.Error(t, w.report(io.Discard, numOrders), name)
	}
}

func TestConsoleHasTrafficAndStuckRecords(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("it sends an interrupt")
	}
	t.Parallel()
	for name, flags := range map[string]func(*testing.T) []string{
		"after the README's job": func(*testing.T) []string { return nil },
		"memory":                 func(*testing.T) []string { return []string{"-store", "memory"} },
		"postgres":               func(t *testing.T) []string { return []string{"-kills", "0", "-store", serverenv.Postgres.Address(t)} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			folder := t.TempDir()
			cmd := quickstart(t, append(flags(t), "-console")...)
			cmd.Env = append(cmd.Env, "TMPDIR="+folder)
			cmd.Stderr = os.Stderr
			out, err := cmd.StdoutPipe()
			require.NoError(t, err)
			require.NoError(t, cmd.Start())
			link := ""
			for lines := bufio.NewScanner(out); !strings.HasPrefix(link, "http://127.0.0.1:"); link = strings.TrimSpace(lines.Text()) {
				require.True(t, lines.Scan())
			}
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				res, err := http.Get(link)
				require.NoError(c, err)
				defer res.Body.Close()
				page, err := io.ReadAll(res.Body)
				require.NoError(c, err)
				for _, text := range []string{"3 jobs are quarantined", "1 effect is parked", "1 delivery needs a decision", "parcels", "sales-report", "The latest 10 flows have all failed"} {
					assert.True(c, strings.Contains(string(page), text), text)
				}
			}, 3*time.Minute, 200*time.Millisecond)

			require.NoError(t, cmd.Process.Signal(os.Interrupt))
			require.NoError(t, cmd.Wait())
			left, err := os.ReadDir(folder)
			require.NoError(t, err)
			assert.Empty(t, left)
		})
	}
}
