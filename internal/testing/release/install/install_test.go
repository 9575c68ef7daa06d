//go:build unix && releases

package install

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/stretchr/testify/require"
)

const rootModule = "github.com/countersign/countersign"

const serverModule = rootModule + "/remote/cmd/countersign-server"

// unoptimised is a flag for the builds of HEAD's version of the library, which nothing else shares. It saves a third of their time.
const unoptimised = "-gcflags='" + rootModule + "/...=-dwarf=false -N -l'"

func TestModulesInstall(t *testing.T) {
	tier.Slow(t)
	root, err := release.Root(t.Context())
	require.NoError(t, err)
	user := newMachine(t)
	clone := t.TempDir()
	user.run(t, clone, fmt.Sprintf("git init -q -b main && git pull -q --no-tags %q HEAD", root))
	commit := user.run(t, clone, "git rev-parse HEAD")[:12]
	modules := importedModules(t, user, clone)
	listed, err := release.ImportedModules(clone)
	require.NoError(t, err)
	require.Len(t, modules, len(listed[1:]), "release.ImportedModules leaves out a module")
	require.Contains(t, modules, rootModule+"/brokers/natsjetstream")

	fromGit := t.Run("from a clone, as the README says", func(t *testing.T) {
		user.run(t, user.newModule(t), readmeCommands(t, root, clone))
		checkInstallation(t, user, modules, commit)
		checkUpdateOfServerTool(t, user, root, commit)
	})
	require.True(t, fromGit)

	t.Run("from module zips", func(t *testing.T) {
		tier.Thorough(t) // Go has made the same zips for the installation from the clone
		user.switchToProxy(t)
		checkInstallation(t, user, modules, commit)
	})
}

// readmeCommands returns the first block of commands under the heading "Install".
func readmeCommands(t *testing.T, root, clone string) string {
	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	require.NoError(t, err)
	block := regexp.MustCompile("(?s)\n## Install\n.*?```sh\n(.*?)```").FindSubmatch(readme)
	require.NotNil(t, block)
	return strings.ReplaceAll(string(block[1]), "/path/to/countersign", clone)
}

func checkInstallation(t *testing.T, user *machine, modules map[string][]string, commit string) {
	shop := user.newModule(t)
	require.NoError(t, os.CopyFS(shop, os.DirFS("testdata/shop")))
	out := user.run(t, shop, "go get "+rootModule+"@latest && go mod tidy && go run "+unoptimised+" .")
	require.Equal(t, "9 left\n9 left\ninvoice for a book\n", out)

	user.run(t, shop, `GOBIN="$PWD" go install `+unoptimised+" "+rootModule+"/cmd/countersign@latest")
	require.Contains(t, user.run(t, shop, "./countersign version"), commit)
	require.Contains(t, user.run(t, shop, "./countersign find shop.db order-1"), "completed")

	// Each module is installed alone, so that it gets the version of the library that it requires.
	for module, packages := range modules {
		t.Logf("%s: if it needs a newer library, run make pin", module)
		dir := user.newModule(t)
		program := "package shop\n"
		for _, pkg := range packages {
			program += fmt.Sprintf("import _ %q\n", pkg)
		}
		require.NoError(t, os.WriteFile(filepath.Join(dir, "shop.go"), []byte(program), 0o600))
		user.run(t, dir, "go get "+module+"@latest && go mod tidy && go build .")
	}

	t.Logf("%s: if it needs a newer library, run make pin", serverModule)
	tool := user.newModule(t)
	user.run(t, tool, "go get -tool "+serverModule+" && go mod tidy && go build -o server "+serverModule)
	require.Contains(t, user.run(t, tool, "./server -h 2>&1"), "-tokens")
}

// checkUpdateOfServerTool runs the manual's command in a module that has the server of release 0.10 as a tool. In that
// release, the server was a part of the module remote.
func checkUpdateOfServerTool(t *testing.T, user *machine, root, commit string) {
	changelog, err := os.ReadFile(filepath.Join(root, "CHANGELOG.md"))
	require.NoError(t, err)
	update := regexp.MustCompile("go get [^`\n]*" + regexp.QuoteMeta(serverModule) + "[^`\n]*").Find(changelog)
	require.NotNil(t, update)

	dir := user.newModule(t)
	user.run(t, dir, "go get "+rootModule+"/remote@"+string(release.Tenth))
	user.run(t, dir, "go mod edit -tool "+serverModule+" && go mod tidy")
	moduleOfTool := "go list -f '{{.Module.Path}} {{.Module.Version}}' " + serverModule
	require.Contains(t, user.run(t, dir, moduleOfTool), rootModule+"/remote v")
	user.run(t, dir, string(update))
	require.Regexp(t, "^"+regexp.QuoteMeta(serverModule)+" v.*"+commit, user.run(t, dir, moduleOfTool))
}

// notImported matches the paths of files that no user imports.
var notImported = regexp.MustCompile(`^(bench|examples)/|(^|/)(internal|testdata|cmd)/|_test\.go$`)

// importedModules returns the nested modules that have packages for users, with those packages.
func importedModules(t *testing.T, user *machine, clone string) map[string][]string {
	modules := map[string][]string{}
	for goMod := range strings.FieldsSeq(user.run(t, clone, "git ls-files '*/go.mod'")) {
		dir := path.Dir(goMod)
		module := path.Join(rootModule, dir)
		for file := range strings.FieldsSeq(user.run(t, clone, "git ls-files '"+dir+"/*.go'")) {
			if !notImported.MatchString(file) {
				modules[module] = append(modules[module], path.Join(rootModule, path.Dir(file)))
			}
		}
	}
	return modules
}
