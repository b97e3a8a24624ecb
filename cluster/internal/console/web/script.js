// Keeps the page up to date, and sends an administrator's actions. The node renders all HTML.
"use strict";

const $ = (id) => document.getElementById(id);
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
const changes = new URL("changes", document.currentScript.src); // a proxy may serve the console under a path

// The token is in sessionStorage and not in a cookie: a browser would send a cookie to every
// port of this host.
const token = () => sessionStorage.getItem("token");
const credentials = () => (token() ? { Authorization: "Bearer " + token() } : {});

function say(text) {
	$("message").textContent = text;
	$("message").hidden = !text;
}

function setToken(text) {
	if (text) sessionStorage.setItem("token", text);
	else sessionStorage.removeItem("token");
	$("session").textContent = text ? "Sign out" : "Sign in";
}

// purpose says what a link or an action's button does. It is empty for other nodes.
const purpose = (node) => ["href", "data-path", "data-body"].map((name) => node.getAttribute?.(name) ?? "").join("");

// morph updates the DOM node old to match fresh. It changes only what differs, so that focus,
// selection and scrolling stay. A link or button never gets another purpose, because the user may be about to press it.
function morph(old, fresh) {
	if (old.isEqualNode(fresh)) return;
	if (old.nodeName !== fresh.nodeName || old.nodeType !== Node.ELEMENT_NODE || purpose(old) !== purpose(fresh)) return old.replaceWith(fresh);
	for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
	for (const a of fresh.attributes) if (old.getAttribute(a.name) !== a.value) old.setAttribute(a.name, a.value);
	const olds = [...old.childNodes], news = [...fresh.childNodes];
	news.forEach((child, i) => (olds[i] ? morph(olds[i], child) : old.append(child)));
	olds.slice(news.length).forEach((child) => child.remove());
}

// update shows a new version of the page. If the link or button with the focus has moved, the focus follows it.
function update(page) {
	const focused = document.activeElement, section = focused?.closest("section"), hadOutput = $("tail");
	document.title = page.title;
	for (const id of ["top", "main"]) morph($(id), page.getElementById(id));
	if (focused && !focused.isConnected && purpose(focused)) {
		const controls = (section?.isConnected ? section : $("main")).querySelectorAll("a, button");
		[...controls].find((control) => purpose(control) === purpose(focused))?.focus({ preventScroll: true });
	}
	if (!hadOutput) showEndOfOutput();
}

const showEndOfOutput = () => $("tail")?.scrollIntoView({ block: "nearest" });

async function load() {
	const sent = token();
	const headers = { ...credentials(), "Time-Zone": Intl.DateTimeFormat().resolvedOptions().timeZone };
	const answer = await fetch(location.href, { headers, signal: AbortSignal.timeout(20000) });
	const page = new DOMParser().parseFromString(await answer.text(), "text/html");
	if (sent !== token()) return; // the user has signed in or out, and another load follows
	if (answer.status === 401) {
		setToken("");
		say([...page.querySelectorAll("#notes > .note")].pop().textContent);
		return refresh();
	}
	if (!page.getElementById("sign-in")) throw new Error(answer.statusText);
	update(page);
}

// refresh reloads the page's content, one load at a time. A timer also calls it, because health and
// durations change without events.
let loading = false, wanted = false, timer;
function refresh() {
	wanted = true;
	if (loading || document.hidden) return;
	clearTimeout(timer);
	loading = true;
	wanted = false;
	load().then(() => true, () => false).then((ok) => {
		$("lost").hidden = ok;
		loading = false;
		if (wanted) refresh();
		else timer = setTimeout(refresh, 5000);
	});
}

// listen calls refresh whenever the node announces a change. A hidden tab closes its stream,
// because a browser opens only six connections to a host.
let stream;
async function listen() {
	stream?.abort();
	const { signal } = (stream = new AbortController());
	while (!signal.aborted && !document.hidden) {
		if ($("main").hasAttribute("data-live")) {
			try {
				const answer = await fetch(changes, { headers: credentials(), signal });
				const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
				for (let part; !(part = await reader.read()).done; ) if (answer.ok && part.value.trim()) refresh();
			} catch {
				if (!signal.aborted) refresh(); // finds out whether the node is gone
			}
		}
		await sleep(3000);
	}
}

async function act({ path, body, question }) {
	if (!confirm(question)) return;
	try {
		const answer = await fetch(path, { method: "POST", body, headers: { ...credentials(), "Content-Type": "application/json" } });
		say(answer.ok ? "Done." : "The request failed: " + (await answer.json()).error);
	} catch {
		say("The node gave no valid answer. The request may or may not have been carried out.");
	}
	refresh();
}

document.addEventListener("click", (e) => e.target.matches("button.action") && act({ ...e.target.dataset }));
document.addEventListener("visibilitychange", () => (listen(), refresh()));

$("session").addEventListener("click", () => {
	say("");
	if (token()) {
		setToken("");
		refresh();
	} else if (!isSecureContext) {
		say("A token must not cross the network without TLS. Use https, or an SSH tunnel to localhost.");
	} else {
		$("sign-in").hidden = !$("sign-in").hidden;
		$("token").focus();
	}
});

$("sign-in").addEventListener("submit", (e) => {
	e.preventDefault();
	const text = $("token").value.trim();
	if (!/^[!-~]+$/.test(text)) return say("This is not a token. Paste the output of lockctl token.");
	say("");
	setToken(text);
	$("token").value = "";
	$("sign-in").hidden = true;
	refresh();
});

document.documentElement.classList.add("scripted");
$("lost").textContent = $("session").disabled
	? "lockctl console has ended, or reaches no node. The page below is old."
	: "This node does not answer. The page below is old. Try the console of another node.";
$("session").hidden = $("session").disabled;
setToken(token());
showEndOfOutput();
if (token() || document.querySelector("#history, .until")) refresh(); // the first request had no token and no time zone
else timer = setTimeout(refresh, 5000);
listen();
