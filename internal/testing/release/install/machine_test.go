//go:build unix && releases

package install

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A machine is a user's computer. It has its own module cache and its own settings of Go and git,
// so that the test changes nothing of the developer's.
type machine struct {
	home    string
	proxies string // for all other modules
	env     []string
}

func newMachine(t *testing.T) *machine {
	m := &machine{home: t.TempDir()}
	setting := func(name string) string { return strings.TrimSpace(m.run(t, ".", "go env "+name)) }
	// The developer's download cache is a proxy, too. It saves most downloads.
	m.proxies = "file://" + setting("GOMODCACHE") + "/cache/download," + setting("GOPROXY")
	m.linkDependencies(t, setting("GOMODCACHE"))
	m.env = []string{
		"PATH=" + filepath.Join(setting("GOROOT"), "bin") + ":" + os.Getenv("PATH"),
		"GOCACHE=" + setting("GOCACHE"),
		"GOFLAGS=" + setting("GOFLAGS") + " -modcacherw -ldflags=-s -trimpath", // -trimpath lets later runs use the build cache
		"GOPROXY=" + m.proxies,
		"GOMODCACHE=" + m.path("modules"),
		"GOENV=" + m.path("go.env"),
		"GIT_CONFIG_GLOBAL=" + m.path("gitconfig"),
		"GODEBUG=goindex=0", // the index of a module cache only pays off in later runs
		"GOPRIVATE=", "GONOPROXY=", "GOSUMDB=off", "GOWORK=off",
	}
	return m
}

// linkDependencies gives the machine the modules of other projects that the developer's cache has
// unpacked. Go never changes such a folder, and takes it as complete if its hash file exists.
func (m *machine) linkDependencies(t *testing.T, cache string) {
	const downloads = "cache/download"
	link := func(name string) {
		to := filepath.Join(m.path("modules"), name)
		require.NoError(t, os.MkdirAll(filepath.Dir(to), 0o700))
		require.NoError(t, os.Symlink(filepath.Join(cache, name), to))
	}
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(cache, name))
		return err == nil
	}
	require.NoError(t, fs.WalkDir(os.DirFS(filepath.Join(cache, downloads)), ".", func(name string, _ fs.DirEntry, err error) error {
		stem, isHash := strings.CutSuffix(name, ".ziphash")
		if err != nil || !isHash || strings.HasPrefix(name, rootModule+"/") {
			return err
		}
		unpacked := strings.Replace(stem, "/@v/", "@", 1)
		download := filepath.Join(downloads, stem)
		if exists(unpacked) && exists(download+".zip") && !exists(download+".partial") {
			link(unpacked)
			link(download + ".zip")
			link(download + ".ziphash")
		}
		return nil
	}))
}

func (m *machine) path(name string) string { return filepath.Join(m.home, name) }

// run runs a shell script, and returns its standard output.
func (m *machine) run(t *testing.T, dir, script string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), m.env...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s\n%s%s", script, out, &stderr)
	return string(out)
}

func (m *machine) newModule(t *testing.T) string {
	dir := t.TempDir()
	m.run(t, dir, "go mod init example.com/shop")
	return dir
}

// switchToProxy moves the zips that Go has made from the clone into a file:// proxy. The machine
// forgets the clone, and all that it has installed from it.
func (m *machine) switchToProxy(t *testing.T) {
	proxy := t.TempDir()
	downloads := "modules/cache/download/" + rootModule
	require.NoError(t, os.CopyFS(filepath.Join(proxy, rootModule), os.DirFS(m.path(downloads))))
	for _, name := range []string{downloads, "modules/cache/vcs", "modules/" + filepath.Dir(rootModule), "go.env", "gitconfig"} {
		require.NoError(t, os.RemoveAll(m.path(name)))
	}
	require.NoError(t, filepath.WalkDir(proxy, func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "@v" {
			return err
		}
		return writeLatest(dir)
	}))
	m.env = append(m.env, "GOPROXY=file://"+proxy+","+m.proxies, "GOVCS=*:off")
}

// writeLatest writes the answer to a query for @latest, which a download cache lacks.
func writeLatest(versions string) error {
	zips, err := filepath.Glob(filepath.Join(versions, "*.zip"))
	if err != nil || len(zips) == 0 {
		return err
	}
	info, err := os.ReadFile(strings.TrimSuffix(slices.Max(zips), ".zip") + ".info")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(filepath.Dir(versions), "@latest"), info, 0o600)
}
