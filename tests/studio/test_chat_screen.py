"""How the Chat screen shows a stored chat whose replies try to be more than text, and how it is operated."""

import pytest

from cyxnode.gateway.dialects.reply import encode_event
from cyxnode.gateway.files.record_store import RecordStore
from cyxnode.gateway.studio.chat.stored import Chat, ChatSettings, Exchange, Reply
from support.gateway.browsers import assert_readable

pytestmark = pytest.mark.long
MARKUP = "<img src=x onerror=alert(1)>"
TEXT = f"""**Bold** {MARKUP} ![cat](https://images.invalid/cat.png) [docs](https://docs.invalid/)
[script](javascript:alert(1)) [screen](#/group) [data](data:text/html,x) 2*3*4 and 5~10 to 20~30

| a | b |
|---|---|
| 1 | {300 * "w"} |

```python
print("<b>")
```
"""


def test_replies_are_markdown_without_html_images_or_unsafe_links(studio, page):
    replies = [Reply(model=MARKUP, text=TEXT, reasoning="Let me think."), Reply(model="deep", text=5_000 * ">" + "end")]
    exchange = Exchange(prompt=MARKUP, settings=ChatSettings(), replies=replies)
    chat = Chat(id=f"chat-{24 * 'a'}", created_at=1, title=MARKUP, exchanges=[exchange])
    RecordStore(studio.home / "requester/gateway-keys/own/chats", Chat, "chat_id").add(chat)
    page.goto(studio.link(f"/chat/{chat.id}"))
    text = page.locator(".chat-markdown").first
    deep_text = page.locator(".chat-markdown").last
    assert MARKUP in text.inner_text() and deep_text.inner_text().endswith(">>>end")
    assert text.locator("strong, th, pre").all_inner_texts() == ["Bold", "a", "b", 'print("<b>")']
    links = [link.get_attribute("href") for link in text.locator("a").all()]
    assert links == ["https://images.invalid/cat.png", "https://docs.invalid/"]
    assert page.locator("main img").count() == 0
    assert "2*3*4 and 5~10 to 20~30" in text.inner_text()
    assert page.get_by_text("Interrupted").count() == 2
    page.get_by_text("Reasoning").click()
    page.get_by_text("Let me think.").wait_for()
    page.set_viewport_size({"width": 390, "height": 800})
    assert_readable(page)
    page.get_by_role("button", name="Raw text").first.click()
    page.get_by_text("**Bold**").wait_for()

    page.get_by_role("button", name="History").click()
    page.get_by_role("button", name=f"Delete the chat {MARKUP}").click()
    with page.expect_response(lambda response: response.request.method == "DELETE"):
        page.get_by_role("button", name="Delete", exact=True).click()
    assert studio.http.get(f"/v1/studio/chats/{chat.id}").status_code == 404


MATHEMATICS = r"""It costs $5 and $10, or $5-$10. **So \(a_1 * b_1 * c\)** and $f'(x)$, but `$y$`, \$z\$ and $\frac{1$.

\[
\begin{aligned} x &= \boxed{\frac{1}{2}} \\
- y &\in \mathbb{R} \pmb{v} \mathscr{L} \end{aligned}
\]

$$\sum_{i=1}^n \sqrt{i}$$ $\href{/v1/files}{x}$

    echo $a$
"""


def test_formulas_are_typeset_and_prices_and_code_stay_text(studio, page):
    replies = [Reply(model="tutor", text=f"{MATHEMATICS}\n${'x+' * 100}x$")]
    exchange = Exchange(prompt="Why?", settings=ChatSettings(), replies=replies)
    chat = Chat(id=f"chat-{24 * 'b'}", created_at=1, title="Sums", exchanges=[exchange])
    RecordStore(studio.home / "requester/gateway-keys/own/chats", Chat, "chat_id").add(chat)
    page.goto(studio.link(f"/chat/{chat.id}"))
    text = page.locator(".chat-markdown")
    text.locator("math").nth(4).wait_for()
    counts = {"math": 5, "math[display=block]": 2, "strong msub": 2, "mtr": 2, "[href]": 0}
    assert {selector: text.locator(selector).count() for selector in counts} == counts
    for part in ("It costs $5 and $10, or $5-$10.", "but $y$, $z$ and", r"$\frac{1$", "echo $a$"):
        assert part in text.text_content()
    page.set_viewport_size({"width": 390, "height": 800})
    assert_readable(page)
    assert studio.http.delete(f"/v1/studio/chats/{chat.id}").is_success


def test_escape_stops_a_reply_and_a_new_chat_begins_with_the_newest_model(studio, page):
    exchange = Exchange(prompt="Count", settings=ChatSettings(), replies=[Reply(model="older", text="One, two")])
    chat = Chat(id=f"chat-{24 * 'c'}", created_at=1, title="Count", exchanges=[exchange])
    RecordStore(studio.home / "requester/gateway-keys/own/chats", Chat, "chat_id").add(chat)
    choices = studio.http.get("/v1/studio/chat_models").json()
    models = [{"name": name, "label": name, "kind": "served", "base": None} for name in ("newest", "older")]
    choices["groups"] = [{"label": "Models", "models": models, "created_at_ms": None}]
    page.route("**/chat_models", lambda route: route.fulfill(json=choices))
    unfinished = encode_event(chat, "chat")  # The gateway would mark a stored reply as interrupted.
    page.route(f"**/{chat.id}/events", lambda route: route.fulfill(body=unfinished, content_type="text/event-stream"))
    page.goto(studio.link("/chat?model=older"))
    page.locator("select option:checked", has_text="older").wait_for(state="attached")
    page.get_by_role("link", name="Count").click()
    page.get_by_text("One, two").click()
    with page.expect_response(f"**/{chat.id}/stop"):
        page.keyboard.press("Escape")
    page.get_by_role("button", name="New chat").click()
    page.locator("select option:checked", has_text="newest").wait_for(state="attached")
    assert studio.http.delete(f"/v1/studio/chats/{chat.id}").is_success
