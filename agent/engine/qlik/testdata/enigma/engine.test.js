// enigma_test.go runs this file with the mock engine's address and certificates as arguments, and the driver's requests as input.
const assert = require('node:assert/strict');
const fs = require('node:fs');
const { test } = require('node:test');
const enigma = require('enigma.js');
const schema = require('enigma.js/schemas/12.2015.0.json');
const WebSocket = require('ws');

const [address, certificates] = process.argv.slice(2);
const pem = (name) => fs.readFileSync(`${certificates}/${name}.pem`);
const codes = schema.enums.LocalizedErrorCode;
const methodOf = (request) => schema.structs[request.handle === -1 ? 'Global' : 'Doc'][request.method];

// connect opens a session. After the test, it checks that every result had the members that the schema names.
async function connect(t) {
  const session = enigma.create({
    schema,
    url: `wss://${address}/app/engineData`,
    createSocket: (url) => new WebSocket(url, {
      ca: pem('root'), cert: pem('client'), key: pem('client_key'), servername: 'sense.example',
      headers: { 'X-Qlik-User': 'UserDirectory=INTERNAL; UserId=sa_scheduler' },
    }),
  });
  const sent = new Map(), results = new Map();
  session.on('traffic:sent', (m) => sent.set(m.id, methodOf(m)));
  session.on('traffic:received', (m) => m.result && results.set(m.id, Object.keys(m.result)));
  t.after(async () => {
    await session.close();
    assert.ok(results.size > 0);
    for (const [id, names] of results) {
      assert.deepEqual(names.filter((n) => n !== 'qReturn'), sent.get(id).Out.map((o) => o.Name));
    }
  });
  const engine = await session.open();
  await engine.configureReload(true, true, false);
  return engine;
}

test('a reload reports its progress and is saved', async (t) => {
  const engine = await connect(t), app = await engine.openDoc('sales'), reload = app.doReloadEx();
  assert.equal((await reload).qSuccess, true);
  assert.match((await engine.getProgress(reload.requestId)).qPersistentProgress, /5,000/);
  await app.doSave();
});

test('a script error is a result', async (t) => {
  const engine = await connect(t), reload = (await engine.openDoc('broken')).doReloadEx();
  assert.ok(!(await reload).qSuccess);
  assert.match((await engine.getProgress(reload.requestId)).qErrorData[0].qErrorString, /not found/);
});

test('a reload can be canceled', async (t) => {
  const engine = await connect(t), reload = (await engine.openDoc('endless')).doReloadEx();
  await engine.cancelReload();
  assert.equal((await reload).qSuccess, true);
});

test("errors have the schema's codes", async (t) => {
  const engine = await connect(t);
  await assert.rejects(engine.openDoc('missing'), { code: codes.LOCERR_APP_NOT_FOUND });
  await assert.rejects(engine.openDoc('secret'), { code: codes.LOCERR_GENERIC_ACCESS_DENIED });
  await assert.rejects((await engine.openDoc('busy')).doReloadEx(), { code: codes.LOCERR_RELOAD_IN_PROGRESS });
});

test("the driver's requests mean what it intends", () => {
  const named = {};
  for (const request of JSON.parse(fs.readFileSync(0))) {
    const { In } = methodOf(request);
    assert.ok(In.slice(request.params.length).every((p) => p.Optional), `${request.method} lacks a parameter`);
    named[request.method] ??= Object.fromEntries(request.params.map((value, i) => [In[i].Name, value]));
  }
  assert.deepEqual(named, {
    ConfigureReload: { qCancelOnScriptError: true, qUseErrorData: true, qInteractOnError: false },
    OpenDoc: { qDocName: 'sales' },
    DoReloadEx: { qParams: { qMode: 0, qPartial: false } },
    GetProgress: { qRequestId: 3 },
    DoSave: { qFileName: '' },
    CancelReload: {},
  });
  for (const [name, value] of Object.entries(named.DoReloadEx.qParams)) {
    assert.equal(typeof value, typeof schema.structs.Doc.DoReloadEx.In[0].DefaultValue[name]);
  }
});
