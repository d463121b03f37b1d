<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body>
<GetDocumentTaskResponse xmlns="http://ws.qliktech.com/QMS/11/">
<GetDocumentTaskResult xmlns:a="http://schemas.datacontract.org/2004/07/PIX.QMSAPI.DataObjects" xmlns:i="http://www.w3.org/2001/XMLSchema-instance">
  <a:General><a:Enabled>true</a:Enabled><a:TaskName>Umsätze</a:TaskName></a:General>
  <a:ID>7c1e0000-0000-4000-8000-000000000001</a:ID>
  <a:Triggering>
    <a:ExecutionAttempts>1</a:ExecutionAttempts><a:ExecutionTimeout>1440</a:ExecutionTimeout><a:TaskDependencies/>
    <a:Triggers xmlns:b="http://schemas.datacontract.org/2004/07/PIX.QMSAPI.DataObjects.Triggers">
      <b:Trigger i:type="b:RecurrenceTrigger">
        <b:Enabled>true</b:Enabled><b:Type>DailyTrigger</b:Type><b:StartAt>2020-01-02T06:30:00</b:StartAt>
        <b:Continuous i:nil="true"/><b:Daily><b:RecurEvery>1</b:RecurEvery></b:Daily><b:ExpireAt>9999-12-31T23:59:59.9999999</b:ExpireAt>
      </b:Trigger>
      <b:Trigger i:type="b:ExternalEventTrigger">
        <b:Enabled>true</b:Enabled><b:Type>ExternalEventTrigger</b:Type><b:Password>canary</b:Password>
      </b:Trigger>
    </a:Triggers>
  </a:Triggering>
</GetDocumentTaskResult>
</GetDocumentTaskResponse>
</s:Body></s:Envelope>
