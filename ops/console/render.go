package console

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"embed"
	"fmt"
	"html/template"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/printable"
)

//go:embed templates static styles
var files embed.FS

// The system's table of types can be missing or wrong, and with nosniff a browser trusts it.
var contentTypes = map[string]string{
	".css": "text/css; charset=utf-8",
	".js":  "text/javascript; charset=utf-8",
	".svg": "image/svg+xml",
}

// A site has what all pages share.
type site struct {
	pages  map[string]*template.Template // by the name of their file, without ".html"
	static map[string]staticFile
	menu   menu
}

type staticFile struct {
	content []byte
	version string // changes with the content, so that browsers can keep the file
}

func newStaticFile(content []byte) staticFile {
	return staticFile{content: content, version: fmt.Sprintf("%.6x", sha256.Sum256(content))}
}

// joinStyles returns the files of the folder styles as one style sheet, in the order of their names.
func joinStyles() ([]byte, error) {
	entries, err := files.ReadDir("styles")
	if err != nil {
		return nil, err
	}
	var all []byte
	for _, entry := range entries {
		content, err := files.ReadFile("styles/" + entry.Name())
		if err != nil {
			return nil, err
		}
		all = append(all, content...)
	}
	return all, nil
}

func loadSite(command string) (*site, error) {
	s := &site{pages: map[string]*template.Template{}, static: map[string]staticFile{}}
	static, err := files.ReadDir("static")
	if err != nil {
		return nil, err
	}
	for _, entry := range static {
		content, err := files.ReadFile("static/" + entry.Name())
		if err != nil {
			return nil, err
		}
		s.static[entry.Name()] = newStaticFile(content)
	}
	styles, err := joinStyles()
	if err != nil {
		return nil, err
	}
	s.static["console.css"] = newStaticFile(styles)
	pages, err := fs.Glob(files, "templates/pages/*.html")
	if err != nil {
		return nil, err
	}
	for _, file := range pages {
		page, err := template.New("layout.html").Funcs(s.functions(command)).ParseFS(files, "templates/*.html", file)
		if err != nil {
			return nil, err
		}
		s.pages[strings.TrimSuffix(path.Base(file), ".html")] = page
	}
	return s, nil
}

func (s *site) functions(command string) template.FuncMap {
	return template.FuncMap{
		"file":       func(name string) string { return link("file", name, "v", s.static[name].version) },
		"line":       lineSpans,
		"lines":      blockSpans,
		"exact":      exactValue,
		"plain":      plainText,
		"number":     formatNumber,
		"duration":   formatDuration,
		"relative":   func(t time.Time) string { return formatRelative(t, time.Now()) },
		"utc":        func(t time.Time, layout string) string { return t.UTC().Format(layout) },
		"state":      stateOf,
		"jobKind":    jobKindLabel,
		"kindName":   kindName,
		"relativeTo": formatRelative,
		"phrases":    phrasesOf,
		"count":      count,
		"isHidden":   func(errorText string) bool { return errorText == hiddenError },
		"short":      shortError,
		"fold":       foldError,
		"oneLine":    oneLineError,
		"table":      tableOf,
		"advice":     func(text string) string { return printable.Advice(text, command) },
		"command":    func() string { return command },
	}
}

// serveFile reports whether there is a static file with this name.
func (s *site) serveFile(w http.ResponseWriter, r *http.Request, name string) bool {
	file, ok := s.static[name]
	if !ok {
		return false
	}
	w.Header().Set("Content-Type", contentTypes[path.Ext(name)])
	if r.URL.Query().Get("v") == file.version { // during a deployment, the link can come from another release
		w.Header().Set("Cache-Control", "private, max-age=31536000, immutable")
	}
	http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(file.content))
	return true
}

// A response is a page or a redirect.
type response struct {
	status   int    // 0 is 200
	template string // a file in templates/pages
	title    string
	section  string // the link of the menu that leads here
	data     any

	redirect string // instead of a page
	cause    error  // of the database, for the log
}

// A layout is the data of layout.html.
type layout struct {
	Title    string
	Site     string
	Operator Operator
	Tenant   string // empty for all
	Menu     []menuItem
	Search   string
	Data     any
}

func (h *handler) write(w http.ResponseWriter, r *request, res response) {
	if res.redirect != "" { // http.Redirect would add the path, which a proxy or http.StripPrefix may have changed
		w.Header().Set("Location", res.redirect)
		w.WriteHeader(http.StatusSeeOther)
		return
	}
	usage := allUsed
	if res.cause == nil { // the reader has waited for the database once already
		usage = h.site.menu.usage(r.Context(), r.store)
	}
	var page bytes.Buffer
	err := h.site.pages[res.template].Execute(&page, layout{
		Title: res.title, Site: h.options.Title, Operator: r.operator, Tenant: r.store.shown.Tenant,
		Menu: menuItems(usage, res.section, r.store.hasTenant()), Search: r.query.Get("q"), Data: res.data,
	})
	if err != nil {
		h.logger().ErrorContext(r.Context(), "countersign: the console could not make a page", "error", err.Error())
		http.Error(w, "The console could not make this page. Its log has the reason.", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(cmp.Or(res.status, http.StatusOK))
	_, _ = page.WriteTo(w) // it fails if the browser has gone
}

// allUsed is the usage of a store that can't tell: no section is hidden on a guess.
var allUsed = inspect.Usage{Jobs: true, Schedules: true, Effects: true, Deliveries: true, Observers: true, Owners: true}

// A menu leaves out the sections that a store has no records for.
//
// It remembers only that a section is used, and looks for the others on each page. So a section appears with its first record, stays
// when retention deletes its last one, and costs nothing from then on.
type menu struct {
	known atomic.Pointer[inspect.Usage] // nil before the first page; a field that is true stays true
}

type menuItem struct {
	Heading, Icon, Label, Key, URL string
	IsCurrent                      bool
}

// usage returns the sections to show. If the store does not answer, these are all.
func (m *menu) usage(ctx context.Context, s operatorStore) inspect.Usage {
	if s.hasTenant() { // the store's usage is that of all tenants
		usage := allUsed
		usage.Owners = s.shown.ShowsOwner != nil
		return usage
	}
	before := m.known.Load()
	var known inspect.Usage
	if before != nil {
		known = *before
	}
	if known == allUsed {
		return known
	}
	usage, err := s.usage(ctx, known)
	if err != nil {
		return allUsed
	}
	m.known.CompareAndSwap(before, &usage) // if another page was first, the next one finds again what this one has found
	return usage
}

// menuItems always has the current section, so that a page that is opened by its URL has its place.
func menuItems(usage inspect.Usage, section string, hasTenant bool) []menuItem {
	items := []menuItem{
		{Icon: "overview", Label: "Overview", Key: "o", URL: overviewLink},
		{Icon: "alert", Label: everyKind.title, Key: "n", URL: listLink("")},
	}
	if !hasTenant {
		items = append(items,
			menuItem{Icon: "process", Label: "Processes", Key: "w", URL: processesLink},
			menuItem{Icon: "database", Label: "Storage", Key: "b", URL: storageLink},
		)
	}
	if usage.Observers || section == readModelsLink {
		items = append(items, menuItem{Icon: "read-model", Label: readModelsTitle, Key: "r", URL: readModelsLink})
	}
	heading := "Records"
	for _, k := range menuLists() {
		if k.isUsed(usage) || k.link() == section {
			items = append(items, menuItem{Heading: heading, Icon: cmp.Or(k.icon, k.kind), Label: k.title, Key: k.key, URL: k.link()})
			heading = ""
		}
	}
	items = append(items, menuItem{Heading: "Operators", Icon: "act", Label: "Audit log", Key: "a", URL: auditLink})
	for i := range items {
		items[i].IsCurrent = items[i].URL == section
	}
	return items
}
