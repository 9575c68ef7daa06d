package repo_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestGuidesNameNoRelease(t *testing.T) {
	t.Chdir(root)
	all := pages(t)
	releases := regexp.MustCompile(`\b[0-9a-f]{7}\b`).FindAllString(all["docs/reference/stability.md"], -1)
	assert.NotEmpty(t, releases)
	for name, text := range all {
		if slices.Contains([]string{"ARCHITECTURE.md", "MAINTAINING.md", "CHANGELOG.md", "docs/run/upgrading.md", "docs/reference/stability.md"}, name) {
			continue
		}
		for _, release := range releases {
			assert.False(t, strings.Contains(text, release), "%s names the release %s: move that to docs/run/upgrading.md", name, release)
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
