//go:build unix && releases

package examples

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/stretchr/testify/require"
)

// patchFile has the upgrade steps, as changes to the files of the newest release.
const patchFile = "testdata/upgrade.patch"

// editFolder is set by make upgrade-patch.
var editFolder = flag.String("edit", "", "put the release's source below this folder, or save the edits of that source")

// TestWriteUpgradePatch first writes the release's source for a contributor to edit. Its next run saves the edits in
// the patch. It then deletes that source, so that an old copy never overwrites a newer patch.
func TestWriteUpgradePatch(t *testing.T) {
	if *editFolder == "" {
		t.Skip("make upgrade-patch runs it")
	}
	dir := filepath.Join(*editFolder, "release-"+release.Newest.Short())
	if _, err := os.Stat(filepath.Join(dir, ".git")); err == nil {
		runGit(t, dir, "add", "--intent-to-add", ".")
		patch := runGit(t, dir, "diff", "--unified=1")
		require.NoError(t, os.WriteFile(patchFile, patch, 0o600))
		require.NoError(t, os.RemoveAll(dir))
		t.Logf("saved your edits in %s", patchFile)
		return
	}
	source := release.Checkout(t, release.Newest)
	runGit(t, source, "init", "--quiet")
	runGit(t, source, "add", ".")
	applyPatch(t, source)
	require.NoError(t, os.CopyFS(dir, os.DirFS(source)))
	t.Logf("take your upgrade step in %s, and then run make upgrade-patch again", dir)
}

// applyPatch takes the upgrade steps in dir, which must be the top folder of a git repository.
func applyPatch(t *testing.T, dir string) {
	patch, err := filepath.Abs(patchFile)
	require.NoError(t, err)
	runGit(t, dir, "apply", "--allow-empty", patch)
}

// runGit returns the output of git. It ignores the contributor's settings, which can change the form of a patch.
func runGit(t *testing.T, dir string, args ...string) []byte {
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), "git", args...)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "GIT_CONFIG_GLOBAL="+os.DevNull)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "git %s: %s", args[0], &stderr)
	return out
}
