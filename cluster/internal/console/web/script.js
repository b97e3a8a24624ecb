// Keeps the page up to date, and sends the viewer's actions. The node renders all HTML.
"use strict";

const $ = (id) => document.getElementById(id);
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
const root = new URL(".", document.currentScript.src); // a proxy may serve the console under a path

// The token is in localStorage, which all tabs of this origin share. It is not in a cookie: a browser would send a cookie
// to every port of this host, and with the requests of other pages. The keys keep two consoles of one origin apart.
const tokenKey = "token " + root.pathname, resultsKey = "results " + root.pathname;
let token = localStorage.getItem(tokenKey);
const credentials = () => (token ? { Authorization: "Bearer " + token } : {});

function say(text) {
	$("message").textContent = text;
	$("message").hidden = !text;
}

// setToken signs all tabs in, or out.
function setToken(text) {
	if (text) localStorage.setItem(tokenKey, text);
	else localStorage.removeItem(tokenKey);
	followToken();
}

// followToken adopts the stored token. It first removes all that the former token has shown, because the node may not answer.
function followToken() {
	const stored = localStorage.getItem(tokenKey);
	if (stored === token) return;
	if (token) {
		for (const id of ["top", "main"]) $(id).replaceChildren();
		$("main").removeAttribute("data-live");
		results = [];
		showResults();
	}
	token = stored;
	if (token) say("");
	showSession();
	refresh();
	listen();
}

const isClosed = () => $("main").hasAttribute("data-closed");

function showSession() {
	const asks = !token && isClosed() && !$("session").disabled;
	$("session").textContent = token ? "Sign out" : "Sign in";
	$("session").hidden = $("session").disabled || asks;
	if (asks) askForToken();
	else if (token) $("sign-in").hidden = true;
}

function askForToken() {
	if (!isSecureContext) return say("A token must not cross the network without TLS. Use https, or an SSH tunnel to localhost.");
	if (!$("sign-in").hidden) return;
	$("sign-in").hidden = false;
	$("token").focus();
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

// keepingFocus makes a change to the page. If the link or button with the focus has moved, the focus follows it.
function keepingFocus(change) {
	const focused = document.activeElement, section = focused?.closest("section, #results");
	change();
	if (focused && !focused.isConnected && purpose(focused)) {
		const controls = (section?.isConnected ? section : $("main")).querySelectorAll("a, button");
		[...controls].find((control) => purpose(control) === purpose(focused))?.focus({ preventScroll: true });
	}
}

// update shows a new version of the page.
function update(page) {
	const hadOutput = $("tail");
	document.title = page.title;
	keepingFocus(() => ["top", "main"].forEach((id) => morph($(id), page.getElementById(id))));
	if (!hadOutput) showEndOfOutput();
	arrive?.();
	arrive = null;
}

// go shows this page with another query. A navigation would begin at the top, and for a signed-in user with an empty page.
// list is the list whose page changes, if one does.
let arrive;
function go(url, list) {
	if (url) history.pushState(null, "", url);
	arrive = () => {
		for (const form of $("main").querySelectorAll("form")) form.reset(); // to the values that the node has sent
		if (!list?.isConnected) return;
		if (list.getBoundingClientRect().top < 0) list.scrollIntoView();
		list.querySelector("a")?.focus({ preventScroll: true });
	};
	refresh();
}

function filter(event) {
	event.preventDefault();
	go("?" + new URLSearchParams(new FormData(event.target)));
}

// keepFocusInView reserves the room of the bars that stick to the window's edges. The browser then scrolls the focus clear of them.
function keepFocusInView() {
	const top = $("lost").offsetHeight, bottom = $("results").offsetHeight, gap = 8;
	Object.assign(document.documentElement.style, { scrollPaddingTop: `${top + gap}px`, scrollPaddingBottom: `${bottom + gap}px` });
	const focused = document.activeElement, box = focused?.closest("main, header") && focused.getBoundingClientRect();
	const overlaps = (from, to) => from < to && box.top < to && box.bottom > from;
	if (box && (overlaps(0, top) || overlaps(innerHeight - bottom, innerHeight))) focused.scrollIntoView({ block: "nearest" });
}

const showEndOfOutput = () => $("tail")?.scrollIntoView({ block: "nearest" });

async function load() {
	const sent = token, address = location.href;
	const headers = { ...credentials(), "Time-Zone": Intl.DateTimeFormat().resolvedOptions().timeZone };
	const answer = await fetch(address, { headers, signal: AbortSignal.timeout(20000) });
	const page = new DOMParser().parseFromString(await answer.text(), "text/html");
	if (sent !== token || address !== location.href) return; // the user has signed in or out, or has gone on, and another load follows
	if (answer.status === 401) {
		say([...page.querySelectorAll("#notes > .note")].pop().textContent);
		return setToken("");
	}
	if (!page.getElementById("sign-in")) throw new Error(answer.statusText);
	const wasLive = isLive();
	update(page);
	showSession();
	if (!wasLive && isLive()) listen();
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
		document.documentElement.classList.remove("awaits-token");
		loading = false;
		if (wanted) refresh();
		else timer = setTimeout(refresh, 5000);
	});
}

// listen calls refresh whenever the node announces a change. A hidden tab closes its stream,
// because a browser opens only six connections to a host.
let stream;
const isLive = () => $("main").hasAttribute("data-live");
async function listen() {
	stream?.abort();
	const { signal } = (stream = new AbortController());
	while (!signal.aborted && !document.hidden) {
		if (isLive()) {
			try {
				const answer = await fetch(new URL("changes", root), { headers: credentials(), signal });
				const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
				for (let part; !(part = await reader.read()).done; ) if (answer.ok && part.value.trim()) refresh();
			} catch {
				if (!signal.aborted) refresh(); // finds out whether the node is gone
			}
		}
		await sleep(3000);
	}
}

// results has one entry for each action of this tab, the newest first. They outlast a change of page.
// The states are those of outcome.go, and "sending" and "failed".
let results = JSON.parse(sessionStorage.getItem(resultsKey) ?? "[]");
const maxDone = 20;
const noAnswer = "The node gave no valid answer, so the request may or may not have been carried out.";

function showResults() {
	const old = results.filter((result) => ["done", "unproven"].includes(result.state)).slice(maxDone);
	results = results.filter((result) => !old.includes(result));
	sessionStorage.setItem(resultsKey, JSON.stringify(results));
	const list = $("results").cloneNode();
	for (const { subject, title, state, text } of results) {
		const add = (parent, name, fields) => parent.appendChild(Object.assign(document.createElement(name), fields));
		const row = add(list, "li", { className: state }), line = add(row, "span");
		add(line, "b", { textContent: title + ": " });
		line.append(text);
		add(row, "button", { textContent: "Close" }).dataset.body = subject;
	}
	keepingFocus(() => morph($("results"), list));
}

function report(result, state, text) {
	Object.assign(result, { state, text });
	showResults();
}

// send posts a request. Requests wait for each other, so that a cluster without a leader cannot use up the browser's connections.
let sending = 0;
async function send(url, body) {
	const headers = { ...credentials(), "Content-Type": "application/json" };
	while (sending >= 2) await sleep(50);
	sending++;
	try {
		const answer = await fetch(url, { method: "POST", body, headers, signal: AbortSignal.timeout(40000) });
		return { status: answer.status, error: answer.ok ? "" : (await answer.json()).error };
	} catch {
		return { error: noAnswer };
	} finally {
		sending--;
	}
}

async function act({ path, body, question, subject, title, outcome, done, asksReason }) {
	const reason = asksReason ? prompt(question) : confirm(question);
	if (reason === null || reason === false) return;
	if (asksReason) body = JSON.stringify({ ...JSON.parse(body), reason });
	const result = { subject, title, outcome: outcome && new URL(outcome, location.href).href };
	results = [result, ...results.filter((other) => other.subject !== subject || other.state === "failed")];
	report(result, "sending", "The request is under way.");
	$("results").scrollTop = 0;
	const { status, error } = await send(path, body);
	const isDenied = [401, 403].includes(status);
	result.error = error;
	if (outcome && !isDenied) report(result, "pending", result.text); // the cluster's state tells the rest, also after a refusal or a lost answer
	else if (error) report(result, "failed", error);
	else report(result, "done", done);
	refresh();
	follow();
}

// follow asks for the outcome of each open action, one at a time, until none is left.
let following = false;
async function follow() {
	const open = () => results.filter((result) => ["pending", "stuck", "untouched"].includes(result.state));
	if (following) return;
	for (following = true; open().length; await sleep(1000)) {
		for (const result of document.hidden ? [] : open()) {
			try {
				const answer = await fetch(result.outcome, { headers: credentials(), signal: AbortSignal.timeout(20000) });
				const { state, text } = await answer.json();
				if (!state) throw new Error(answer.statusText);
				report(result, state, state === "untouched" && result.error ? `${text} (${result.error})` : text);
			} catch {
				report(result, "pending", "The result is not known yet, because the cluster does not answer.");
			}
		}
	}
	following = false;
}

function signIn(event) {
	event.preventDefault();
	const text = $("token").value.trim();
	if (!/^[!-~]+$/.test(text)) return say("This is not a token. Paste the output of lockctl token.");
	$("token").value = "";
	setToken(text);
}

function toggleSession() {
	say("");
	if (token) setToken("");
	else if ($("sign-in").hidden) askForToken();
	else $("sign-in").hidden = true;
}

function click(event) {
	const { target } = event, link = target.closest('main a[href^="?"]');
	if (link && !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey)) {
		event.preventDefault();
		let list = link.closest(".pager");
		while (list && !list.matches("table, ul, ol, .names")) list = list.previousElementSibling;
		go(link.href, list);
	}
	if (target.matches("button.action")) act({ ...target.dataset });
	if (!target.matches("#results button")) return;
	results.splice([...$("results").children].indexOf(target.parentNode), 1);
	showResults();
}

function start() {
	document.addEventListener("click", click);
	document.addEventListener("visibilitychange", () => (listen(), refresh()));
	for (const event of ["storage", "pageshow"]) addEventListener(event, followToken);
	addEventListener("popstate", () => go());
	$("main").addEventListener("submit", filter);
	const bars = new ResizeObserver(keepFocusInView);
	for (const id of ["lost", "results"]) bars.observe($(id));
	$("session").addEventListener("click", toggleSession);
	$("sign-in").addEventListener("submit", signIn);
	$("lost").textContent = $("session").disabled
		? "lockctl console has ended, or reaches no node. The page below is old."
		: "This node does not answer. The page below is old. Try the console of another node.";
	if (isClosed() && !token && !$("session").disabled) results = [];
	for (const result of results.filter(({ state }) => state === "sending")) { // the page was left before the answer
		Object.assign(result, { state: result.outcome ? "pending" : "failed", text: noAnswer });
	}
	showSession();
	showResults();
	showEndOfOutput();
	if (token || document.querySelector("#history, .until")) refresh(); // the first request had no token and no time zone
	else timer = setTimeout(refresh, 5000);
	listen();
	follow();
}

// This runs before the first paint, so a signed-in user never sees the page for strangers.
document.documentElement.classList.add("scripted");
document.documentElement.classList.toggle("awaits-token", !!token);
document.addEventListener("DOMContentLoaded", start);
