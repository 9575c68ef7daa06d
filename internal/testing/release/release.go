// Package release gets the source of earlier releases from the repository's history, so that tests
// can run them with the current code. A test that does so needs the build tag releases,
// because plain go test must pass without the history.
package release

import (
	"archive/zip"
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"
)

// A Commit names a release.
type Commit string

// First is the release with the first stored format. Its stores are converted.
const First Commit = "72a88a76aadcb66fa82c943d0f30018f421f8cdf"

// Second is the release with the second stored format.
const Second Commit = "1c6971310abc537522cad0de81be1c9ad1489af0"

// Third is the release with the third stored format.
const Third Commit = "8df87715806701c99b0580468f6d49f468e52638"

// Fourth is the release with the fourth stored format.
const Fourth Commit = "1d212f7bd1fc9df20325afbc546780edb31a579c"

// Fifth is the release with the fifth stored format, and the first with packages for Python and TypeScript.
const Fifth Commit = "6918a618cccd0176c958fdecccfc562a852cc486"

// Sixth is the release with the sixth stored format.
const Sixth Commit = "5553ce6614e1e7af5eae3a1546112d6bad5fdd16"

// Seventh is release 0.7, which has the seventh stored format.
const Seventh Commit = "402231e667c6f59392dd3df2e20f3c1fdea07bb3"

// Eighth is release 0.8, which has the seventh stored format.
const Eighth Commit = "f4bb3b178eeba1e02d5f39517a5da5c5bdbb7bd7"

// Ninth is release 0.9, which has the seventh stored format.
const Ninth Commit = "99c6fa69632db779d178905a3d2f75e0cdcfd132"

// Tenth is release 0.10, which has the seventh stored format.
const Tenth Commit = "970ce01345e6235bf4f5b2c701232fc9d733a95f"

// Eleventh is release 0.11, which has the seventh stored format.
const Eleventh Commit = "751d019a9f3a069e9d5fa09d00340252fc848035"

// Twelfth is release 0.12, which has the seventh stored format.
const Twelfth Commit = "ca8f5f80317eceb507898bfffdbb924ae2140377"

// Thirteenth is release 0.13, which has the seventh stored format.
const Thirteenth Commit = "4fd670cb135a9e98f4d1d060257b069542b11ed1"

// Fourteenth is release 0.14, which has the eighth stored format.
const Fourteenth Commit = "27c560895987cf118cc9644b55806d625fc36e38"

// Fifteenth is release 0.15, which has the eighth stored format.
const Fifteenth Commit = "52474a1988c30141ab334f5978267894b1e492b3"

// Newest is the only release whose examples are tested with the current code, and whose processes run alongside it.
const Newest = Fifteenth

// All returns the releases, the newest first.
func All() []Commit {
	return []Commit{
		Fifteenth, Fourteenth, Thirteenth, Twelfth, Eleventh, Tenth, Ninth, Eighth,
		Seventh, Sixth, Fifth, Fourth, Third, Second, First,
	}
}

// NoInlining is a flag of go build that compiles the source of a release sooner. The dependencies still come from the build cache.
// Give it to all builds of a release or to none, so that they share their packages.
const NoInlining = "-gcflags=github.com/countersign/countersign/...=-dwarf=false -l"

// Short returns the abbreviated hash of the release, as in docs/reference/stability.md and in the names of test data.
func (c Commit) Short() string {
	if slices.Contains([]Commit{First, Second, Third}, c) {
		return string(c[:7])
	}
	return string(c[:8])
}

// Extract writes the files of a release into the empty folder dir, with today's versions of its
// dependencies. The working directory must be inside a clone that has the commit.
func Extract(ctx context.Context, commit Commit, dir string) error {
	root, err := Root(ctx)
	if err != nil {
		return err
	}
	archive, err := git(ctx, "-C", root, "archive", "--format=zip", "-0", string(commit))
	if err != nil {
		return fmt.Errorf("release %s is not in the history (a shallow clone needs git fetch --unshallow): %w", commit, err)
	}
	files, err := zip.NewReader(bytes.NewReader(archive), int64(len(archive)))
	if err != nil {
		return err
	}
	if err := os.CopyFS(dir, files); err != nil {
		return err
	}
	return raiseRequirements(dir, root)
}

// Checkout returns a temporary folder with the files of a release. Without the history the test
// fails, because a skipped comparison would look like a passed one.
func Checkout(t testing.TB, commit Commit) string {
	t.Helper()
	dir := t.TempDir()
	if err := Extract(t.Context(), commit, dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

// ImportedModules returns the folders of the modules that users import, in a tree of the source. That of the library, ".", is first.
func ImportedModules(tree string) ([]string, error) {
	modules := []string{"."}
	for _, pattern := range []string{"brokers/*", "integrations/*", "observe/otel", "remote"} {
		files, err := fs.Glob(os.DirFS(tree), pattern+"/go.mod")
		if err != nil {
			return nil, err
		}
		for _, file := range files {
			modules = append(modules, path.Dir(file))
		}
	}
	return modules, nil
}

// Root returns the top folder of the clone that contains the working directory.
func Root(ctx context.Context) (string, error) {
	out, err := git(ctx, "rev-parse", "--show-toplevel")
	return strings.TrimSpace(string(out)), err
}

func git(ctx context.Context, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("git %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}
