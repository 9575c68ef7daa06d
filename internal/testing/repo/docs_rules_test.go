package repo_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/stretchr/testify/assert"
)

const stabilityPage = "docs/reference/stability.md"

var (
	// releaseRow matches a row in the table of releases, and captures the commit.
	releaseRow = regexp.MustCompile(`(?m)^\| 0\.\d+ \| ([0-9a-f]{7,}) \|`)

	// releaseNumber matches a number that names a release. A bare 0.7 can be a ratio, and 0.5.18 is another program's.
	releaseNumber = regexp.MustCompile(
		`(?i)\b(releases?|version|countersign|since|before|(process|processes|workers?) of) v?0\.[1-9]\d*\.?([^.\d]|$)`)

	// pastWords matches what refers to an earlier release without its number.
	pastWords = regexp.MustCompile(`(?i)\b(deprecated|before the upgrade)\b`)
)

func TestGuidesNameNoRelease(t *testing.T) {
	t.Chdir(root)
	aboutReleases := []string{"MAINTAINING.md", "CHANGELOG.md", "docs/run/upgrading.md", "docs/run/fence.md", stabilityPage}
	all := pages(t)
	assert.Regexp(t, releaseNumber, all["CHANGELOG.md"])
	for name, text := range all {
		if !slices.Contains(aboutReleases, name) {
			assert.Empty(t, releaseNumber.FindAllString(text, -1), "%s names a release: move that to docs/run/upgrading.md", name)
			assert.Empty(t, pastWords.FindAllString(text, -1), "%s speaks of an earlier release", name)
		}
	}
}

func TestOnlyTheTableOfReleasesNamesTheirCommits(t *testing.T) {
	t.Chdir(root)
	all := pages(t)
	var listed, released []string
	for _, row := range releaseRow.FindAllStringSubmatch(all[stabilityPage], -1) {
		listed = append(listed, row[1])
	}
	for _, commit := range release.All() {
		released = append(released, commit.Short())
	}
	assert.Equal(t, released, listed)

	delete(all, stabilityPage)
	for name, text := range all {
		for _, commit := range released {
			assert.False(t, strings.Contains(text, commit), "%s names the commit %s: use the number of that release", name, commit)
		}
	}
}

func TestIndexListsEveryPage(t *testing.T) {
	t.Chdir(root)
	all := pages(t)
	for name := range all {
		if page, isDoc := strings.CutPrefix(name, "docs/"); isDoc && page != "README.md" {
			assert.True(t, strings.Contains(all["docs/README.md"], "]("+page+")"), "docs/README.md lacks %s", page)
		}
	}
}
