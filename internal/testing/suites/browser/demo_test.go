package browser_test

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// startDemo runs the quickstart with its console until the test ends.
func startDemo(t *testing.T, flags ...string) (link string) {
	t.Helper()
	program := filepath.Join(t.TempDir(), "quickstart")
	output, err := exec.CommandContext(t.Context(), "go", "-C", "../../../..", "build", "-o", program, "./examples/quickstart").CombinedOutput()
	require.NoError(t, err, string(output))
	quickstart := exec.Command(program, append(flags, "-console")...)
	out, err := quickstart.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, quickstart.Start())
	t.Cleanup(func() {
		assert.NoError(t, quickstart.Process.Signal(os.Interrupt))
		assert.NoError(t, quickstart.Wait())
	})
	for lines := bufio.NewScanner(out); !strings.HasPrefix(link, "http://127.0.0.1:"); link = strings.TrimSpace(lines.Text()) {
		require.True(t, lines.Scan())
	}
	return link
}

func TestDemoShowsFinishedWorkAndAKindThatFails(t *testing.T) {
	b := openTab(t)
	b.open(startDemo(t, "-store", "memory"))
	assert.Regexp(t, `The last hour .* Completed [1-9][\d,]+ .* Failed flows [1-9]\d`, b.text())
	drawn := func(tone string) int {
		return evaluate[int](b, `[...document.querySelectorAll(".bars rect.`+tone+`")].filter((bar) => bar.getBoundingClientRect().height > 0).length`)
	}
	assert.Greater(t, drawn("good"), 30)
	assert.Greater(t, drawn("bad"), 5)
	assert.Regexp(t, `flow:renew-subscription The latest 10 flows have all failed 10 .*the card was declined`, b.text())

	b.click("See the failed flows")
	assert.Contains(t, evaluate[string](b, `document.getElementById("groups").innerText`), "the card was declined")
}
