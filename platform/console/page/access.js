// Who may log in, and who may do what.
import { h, ask, dialog, empty, exact, field, head, named, panel, query, say, select, table } from "./dom.js";
import { withManualLinks } from "./manual.js";
import { t } from "./texts.js";
import { number, when } from "./words.js";

const OPERATIONS = ["read", "write", "create", "delete", "alter", "describe", "describe_configs", "alter_configs", "all"];
const RESOURCES = { topic: t`topic`, group: t`group`, transactional_id: t`transactional id`, cluster: t`the cluster` };
const EVERY = { topic: t`every topic`, group: t`every group`, transactional_id: t`every transactional id` };

const OPEN = t`No authorizer is configured, so all clients have full access. See docs/operate/security.md.`;

export async function access({ signal, again, visitor }) {
  // Where one of them is not for this visitor, the other may be.
  const get = (path) => ask(path, { signal }).catch((error) => ({ problem: error.code === "SECURITY_DISABLED" ? OPEN : error.message }));
  const [users, rules, sessions] = await Promise.all([get("/api/v1/users"), get("/api/v1/rules"), visitor.sign_on && get("/api/v1/sessions")]);
  if (signal.aborted) throw new DOMException("", "AbortError");
  const change = (word, act, label) => visitor.may_change && h("button.plain.small", { onclick: act, "aria-label": label }, word);
  const people = (users.users ?? []).map((one) => [
    h("b", one.user), one.mechanisms.join(", "),
    [change(t`New password`, () => password(one.user, again), t`New password for ${one.user}`), change(t`Delete`, () => removeUser(one.user, again), t`Delete ${one.user}`)],
  ]);
  const allowed = (rules.rules ?? []).map((rule) => [
    h("b", rule.principal.replace(/^User:/, "")), h(`span.tag.${rule.permission === "allow" ? "good" : "bad"}`, rule.permission === "allow" ? t`allow` : t`deny`),
    rule.operation.replaceAll("_", " "), about(rule), rule.host === "*" ? t`any` : rule.host,
    change(t`Delete`, () => removeRule(rule, again), t`Delete the ACL for ${rule.principal}`),
  ]);
  const signedIn = (sessions?.sessions ?? []).map((one) => [
    h("b", one.user), number(one.groups), when(one.began_ms), when(one.expires_ms),
    change(t`Revoke`, () => endSessions(one.user, again), t`Revoke the sessions of ${one.user}`),
  ]);
  const add = (word, act) => visitor.may_change && h("button", { onclick: act }, word);
  return [
    head(t`Access`, { under: t`Users, ACLs and sessions` }),
    section(t`Users`, users.problem, people, [[t`Name`], [t`SASL mechanisms`, "wide"], ["", "n"]],
      [t`No users`, t`The brokers store SCRAM credentials. Users need a SASL/SCRAM listener: see docs/operate/security.md.`], add(t`Add a user`, () => password(null, again))),
    section(t`ACLs`, rules.problem, allowed, [[t`Principal`], [t`Permission`], [t`Operation`], [t`Resource`], [t`Host`, "wide"], ["", "n"]],
      [t`No ACLs`, t`With an authorizer and no ACLs, only super users have access.`], add(t`Add an ACL`, () => addRule(again))),
    sessions && section(t`Sessions`, sessions.problem, signedIn, [[t`Name`], [t`Groups`, "n"], [t`Signed in`, "wide"], [t`Expires`], ["", "n"]],
      [t`No sessions`, t`Nobody is signed in with single sign-on.`]),
  ];
}

function section(title, problem, rows, columns, none, add) {
  const content = problem ? h("p.inside.quiet", withManualLinks(problem)) : rows.length ? table(columns, rows) : empty(...none);
  return h("section.panel", { "aria-label": title }, h("header", h("h2", title), !problem && add), content);
}

function about({ resource, name, pattern }) {
  if (resource === "cluster") return t`the cluster`;
  if (name === "*" && pattern === "literal" && EVERY[resource]) return EVERY[resource];
  return [`${RESOURCES[resource] ?? resource.replaceAll("_", " ")} `, h("span.mono", name), pattern === "prefixed" && " …"];
}

function password(user, again) {
  dialog(user ? t`New password for ${user}` : t`Add a user`, [
    !user && field(t`Username`, h("input", { ...exact, name: "user", required: true, autofocus: true })),
    field(t`Password`, h("input", { type: "password", name: "password", required: true, autocomplete: "new-password" })),
  ], user ? t`Save` : t`Add`, async (form) => {
    const name = user ?? form.get("user");
    await ask(named("/api/v1/users/", name), { method: "PUT", body: { password: form.get("password"), only_new: !user } });
    say(t`Password of ${name} saved.`);
    again();
  });
}

function removeUser(user, again) {
  dialog(t`Delete ${user}?`, h("p", t`The user can no longer authenticate, and loses its connections and delegation tokens.`), t`Delete`, async () => {
    await ask(named("/api/v1/users/", user), { method: "DELETE" });
    say(t`User ${user} deleted.`);
    again();
  }, { danger: true });
}

function endSessions(user, again) {
  dialog(t`Revoke the sessions of ${user}`, h("p", t`The user is signed out on all brokers, and can sign in again while the identity provider allows it.`), t`Revoke`, async () => {
    await ask(named("/api/v1/sessions/", user), { method: "DELETE" });
    say(t`Sessions of ${user} revoked.`);
    again();
  }, { danger: true });
}

function addRule(again) {
  dialog(t`Add an ACL`, [
    field(t`Principal`, h("input", { ...exact, name: "principal", required: true, autofocus: true }), t`a username, or * for all users`),
    field(t`Permission`, select({ name: "permission" }, [["allow", t`allow`], ["deny", t`deny (overrides any allow)`]])),
    field(t`Operation`, select({ name: "operation" }, OPERATIONS.map((one) => [one, one.replaceAll("_", " ")]))),
    field(t`Resource type`, select({ name: "resource" }, Object.entries(RESOURCES))),
    field(t`Resource name`, h("input", { ...exact, name: "name" }), t`* for all`),
    h("label.check", h("input", { type: "checkbox", name: "prefixed" }), t`Match names by prefix`),
  ], t`Add`, async (form) => {
    const { prefixed, ...rule } = Object.fromEntries(form);
    await ask("/api/v1/rules", { method: "POST", body: { ...rule, pattern: prefixed ? "prefixed" : "literal" } });
    say(t`ACL created.`);
    again();
  });
}

function removeRule(rule, again) {
  dialog(t`Delete this ACL?`, h("p", [rule.principal.replace(/^User:/, ""), rule.permission === "allow" ? t`allow` : t`deny`, rule.operation, RESOURCES[rule.resource] ?? rule.resource, rule.name].join(" ")), t`Delete`, async () => {
    await ask("/api/v1/rules" + query(rule), { method: "DELETE" });
    say(t`ACL deleted.`);
    again();
  }, { danger: true });
}
